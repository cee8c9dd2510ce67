package manual

import "slices"

const (
	attachPage   = "docs/attach.md"
	restoresPage = "docs/reference/restores.md"
)

var attachSubject = subject{
	sequences: []sequence{
		{name: "attach", nodes: oneNode, withoutCatchUp: true, steps: []string{
			attachPage + "#prepare-the-primary",
			attachPage + "#attach-the-primary",
			attachPage + "#detach",
			attachPage + "#attach-the-primary", // continues the history
			attachPage + "#replication-slots",
			attachPage + "#synchronous-commit",
			restoresPage + "#prepare-the-machine",
			restoresPage + "#create-a-standby",
			restoresPage + "#a-replica-on-a-small-disk",
			attachPage + "#when-the-primary-fails-over",
			attachPage + "#histories-and-lineages",
			attachPage + "#attach-a-second-server",
		}},
		{name: "restores", nodes: oneNode, withoutCatchUp: true, steps: []string{
			restoresPage + "#prepare-the-machine",
			restoresPage + "#restore-to-a-directory",
			restoresPage + "#restore-in-place",
			restoresPage + "#the-primary-is-lost",
			restoresPage + "#leave-the-mount",
		}},
		{name: "small-disks", nodes: oneNode, withoutCatchUp: true, steps: []string{
			restoresPage + "#a-primary-on-a-small-disk",
			restoresPage + "#restore-from-the-object-store",
			restoresPage + "#move-it",
		}},
	},
	situations: map[string][]command{
		attachPage + "#prepare-the-primary": { // the primary is not prepared yet
			{prompt: "node1#", text: "everpage detach; umask 077; echo secret >password"},
			{prompt: "db$", text: "psql -c 'DROP OWNED BY replicator' -c 'DROP ROLE replicator'"},
			{prompt: "db$", text: "sed -i /replicator/d /etc/postgresql/15/main/pg_hba.conf; pg_ctlcluster 15 main reload"},
		},
		attachPage + "#attach-a-second-server": {
			{prompt: "db#", text: "pg_createcluster 15 billing --port 5433 --start -o listen_addresses='*' -- --no-sync"},
			{prompt: "db$", text: `psql -p 5433 -c "CREATE ROLE replicator SUPERUSER REPLICATION LOGIN PASSWORD 'secret'" -c "CREATE ROLE clerk LOGIN PASSWORD 'clerk-secret'" ` +
				`-c "CREATE TABLE invoices AS SELECT generate_series(1, 20) id; GRANT SELECT ON invoices TO clerk"`},
			{prompt: "db$", text: "printf 'host %s all 10.0.0.0/24 scram-sha-256\\n' replication all >>/etc/postgresql/15/billing/pg_hba.conf; pg_ctlcluster 15 billing reload"},
			{prompt: "node1#", text: "umask 077; echo '*:*:*:clerk:clerk-secret' >>.pgpass"},
		},
		attachPage + "#when-the-primary-fails-over": { // gives up the small replica
			{prompt: "db2$", text: "pg_ctl -D ~/reports stop && everpage restore ~/reports --unmount --force"},
		},
		restoresPage + "#prepare-the-machine": {
			{prompt: "db$", text: "psql -c 'ALTER SYSTEM RESET synchronous_standby_names' -c 'SELECT pg_reload_conf()'"}, // there is only one node
			{prompt: "node1#", text: "echo 'listen: 10.0.0.5:5430' >>/etc/everpage/everpage.yaml; systemctl restart everpage"},
		},
		restoresPage + "#restore-in-place": { // db is prepared as db2 was
			{prompt: "db2$", text: "pg_ctl -D ~/before stop"},
			{prompt: "node1#", text: "scp db2.pem postgres@db:db.pem"},
			{prompt: "db$", text: "export EVERPAGE_SERVER=10.0.0.5:5430 EVERPAGE_TLS_CERT=$HOME/db.pem"},
		},
		restoresPage + "#the-primary-is-lost": {waitForNode1},
		restoresPage + "#a-primary-on-a-small-disk": slices.Concat(addStore, []command{
			waitForNode1,
			{prompt: "node1#", text: "everpage cert issue primary --role reader; everpage cert issue take-over --role admin"},
		}, prepareTakeOver("db")),
		restoresPage + "#move-it": prepareTakeOver("db2"),
	},
	trueFaults: map[string][]string{
		attachPage:   {detached, notStreaming, "no longer needed"},
		restoresPage: {detached, notStreaming, "a take-over is pending", "no longer needed", newBackup},
	},
}

// waitForNode1 turns on synchronous commit, so that a successor commits only if the node follows it.
var waitForNode1 = command{
	prompt: "db$",
	text:   `psql -c "ALTER SYSTEM SET synchronous_standby_names = node1"; pg_ctlcluster 15 main restart; psql -c 'CREATE TABLE last ()'`,
}

// prepareTakeOver prepares a machine as "The primary is lost" does, with certificates that are issued already.
func prepareTakeOver(machine string) []command {
	return []command{
		{prompt: "node1#", text: "scp primary.pem " + machine + ":/etc/everpage/client.pem"},
		{prompt: "node1#", text: "scp take-over.pem " + machine + ":take-over.pem"},
		{prompt: machine + "#", text: "export EVERPAGE_SERVER=10.0.0.5:5430 EVERPAGE_TLS_CERT=/etc/everpage/client.pem"},
		{prompt: machine + "#", text: "systemctl enable --now everpage-clones"},
	}
}
