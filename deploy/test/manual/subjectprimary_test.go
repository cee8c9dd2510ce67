package manual

import (
	"os"
	"path/filepath"
	"slices"
	"testing"
	"time"

	"everpage/deploy/test/haproxytest"
	"everpage/deploy/test/pgtest"
)

const primaryPage = "docs/primary.md"

// primarySections run in TestPrimaryGuide_Slow, which has HAProxy and a second major version, in this order.
var primarySections = []string{
	"create-a-database",
	"add-a-spare",
	"connect-through-haproxy",
	"tls",
	"move-the-primary",
	"replicate-to-a-logical-subscriber",
	"add-a-standby-or-another-backup",
	"everpage-or-a-minor-release-of-postgresql",
	"a-major-release-of-postgresql",
	"go-back-in-time",
}

var primarySubject = subject{
	sequences: []sequence{
		{name: "hand-over", nodes: []string{"node1", "db1"}, withoutCatchUp: true, steps: []string{ // the package starts a node on db1
			primaryPage + "#hand-an-existing-server-over",
		}},
	},
	elsewhere: func() map[string]string {
		sections := map[string]string{}
		for _, anchor := range primarySections {
			sections[primaryPage+"#"+anchor] = "TestPrimaryGuide_Slow"
		}
		return sections
	}(),
	situations: map[string][]command{
		primaryPage + "#create-a-database": slices.Concat(addStore[:len(addStore)-1], []command{ // no server is attached
			{prompt: "node1#", text: "everpage node list", output: []string{"node1 10.0.0.5:5430 ..."}},
		}),
		primaryPage + "#replicate-to-a-logical-subscriber": {
			{prompt: "node1#", text: "everpage status", output: []string{"spare db1:/var/lib/everpage-primary at db1.example:5432"}},
		},
		primaryPage + "#add-a-standby-or-another-backup": { // the last failover has named no successor
			{prompt: "node1#", text: `until [[ $(everpage status) =~ holder\ +db1: ]]; do everpage history fail-over --to db1 || sleep 1; done`},
		},
		primaryPage + "#hand-an-existing-server-over": slices.Concat(addStore, []command{
			{prompt: "node1#", text: "(umask 077; everpage cert token machines >primary.token)"},
			{prompt: "node1#", text: "scp primary.token db1:/etc/everpage/primary.token"},
			{prompt: "db1#", text: "echo OPTIONS=--server 10.0.0.5:5430 --disk 1GB --advertise db1.example:5432 >/etc/default/everpage-primary"},
			{prompt: "db1#", text: "systemctl enable --now everpage-primary"},
		}),
	},
	trueFaults: map[string][]string{
		primaryPage: {detached, newBackup, notStreaming, "a take-over is pending", "no primary is running"},
	},
}

func init() { addresses["proxy"] = "10.0.0.8" }

func TestPrimaryGuide_Slow(t *testing.T) {
	bin := machinePrograms(t)
	t.Parallel()
	addHAProxy(t, bin)
	machines := []string{"db", "db1", "db2", "node1", "proxy"}
	r := newReader(t, bin, machines...)
	for _, machine := range machines {
		r.must(machine+"#", "echo "+addresses["proxy"]+" proxy proxy.example >>/etc/hosts")
	}
	r.must("node1#", "systemctl start everpage")
	r.must("proxy#", "mkdir -p /etc/haproxy; id haproxy || useradd --system --no-log-init haproxy")
	r.must("db1#", "mount -t tmpfs tmpfs /usr/share/doc; install -D /usr/local/bin/haproxy.cfg /usr/share/doc/everpage/deploy/haproxy/haproxy.cfg")

	for _, anchor := range primarySections {
		switch anchor {
		case "a-major-release-of-postgresql":
			r.installPostgres16("db1", "db2", "node1")
			r.exports["db2$"] += "export PGHOST=/var/run/postgresql\n" // as in Debian's build
		case "go-back-in-time":
			r.examples.time = time.Now().UTC().Format("2006-01-02 15:04:05.000000")
			r.must("db2$", "psql -h /var/run/postgresql -p 5433 shop -c 'DELETE FROM orders'")
		}
		r.follow(primaryPage, anchor)
	}
	r.awaitOutput(r.exports["node1#"]+`psql "$URL" -At -c "`+majorAndOrders+`"`, "16|1001")
}

// The page gives the steps with pg_upgrade in words.
func TestPrimaryThroughPgUpgrade_Slow(t *testing.T) {
	bin := machinePrograms(t)
	t.Parallel()
	r := newBareReader(t, bin, "db1", "db2", "node1")
	r.must("node1#", "systemctl start everpage")
	r.follow(primaryPage, "create-a-database")
	const (
		onNode = "export EVERPAGE_SOURCE=shop\n"
		attach = onNode + "everpage attach postgresql://replicator:secret@db1.example/postgres --wait"
	)

	r.must("db1#", "cp -p /var/lib/everpage-primary/data/server.{crt,key} /srv; systemctl stop everpage-primary")
	r.must("node1#", "everpage cert issue admin --role admin")
	if out, err := r.copy("node1#", "admin.pem", "db1:admin.pem"); err != nil {
		t.Fatalf("%v: %s", err, out)
	}
	r.must("db1#", "everpage restore /var/lib/postgresql/old --in-place --take-over --server 10.0.0.5:5430 --source shop --tls-cert admin.pem")
	r.must("db1$", `cp -p /srv/server.{crt,key} old; echo 'ssl = on' >>old/postgresql.auto.conf
echo 'hostssl replication replicator all scram-sha-256' >>old/pg_hba.conf
/usr/lib/postgresql/15/bin/pg_ctl -D old -l old.log start
psql -c "CREATE ROLE replicator SUPERUSER REPLICATION LOGIN PASSWORD 'secret'"`)
	r.must("node1#", attach)

	r.installPostgres16("db1", "db2", "node1")
	r.must("db1$", `/usr/lib/postgresql/15/bin/pg_ctl -D old stop
PATH=/usr/lib/postgresql/16/bin:$PATH
initdb --data-checksums --no-sync new
pg_upgrade --no-sync -b /usr/lib/postgresql/15/bin -d old -D new
echo "listen_addresses = '*'" >>new/postgresql.conf
echo 'host all,replication all all scram-sha-256' >>new/pg_hba.conf
pg_ctl -D new -l new.log start`)
	r.must("node1#", attach)

	r.must("db2#", "echo OPTIONS=--server 10.0.0.5:5430 --disk 1GB --advertise db2.example:5432 >/etc/default/everpage-primary")
	r.must("db2#", "systemctl start everpage-primary")
	r.awaitOutput(onNode+"everpage status", "db2:/var/lib/everpage-primary")
	r.must("node1#", onNode+"everpage backup now; everpage history hand-over")
	r.must("db1$", "/usr/lib/postgresql/16/bin/pg_ctl -D new stop")
	r.awaitOutput(`psql postgresql://app:secret@db2.example/shop -At -c "`+majorAndOrders+`"`, "16|1000")
}

const majorAndOrders = "SELECT current_setting('server_version_num')::int / 10000, count(*) FROM orders"

// installPostgres16 puts that major version where Debian's package would.
func (r *reader) installPostgres16(machines ...string) {
	bin, err := pgtest.Fetch(r.t.Context(), 16)
	if err != nil {
		r.t.Fatal(err)
	}
	for _, machine := range machines {
		r.must(machine+"#", "mkdir -p /srv/majors/15; mount --bind /usr/lib/postgresql/15 /srv/majors/15; "+
			"ln -s "+filepath.Dir(bin)+" /srv/majors/16; mount --rbind /srv/majors /usr/lib/postgresql")
	}
}

// addHAProxy adds the program, a unit for it and the shipped configuration to the machines' /usr/local/bin.
func addHAProxy(t *testing.T, bin string) {
	t.Helper()
	program, err := haproxytest.Fetch(t.Context())
	if err != nil {
		t.Fatal(err)
	}
	onHost(t, "cp", program, filepath.Join(root, "deploy/haproxy/haproxy.cfg"), bin)
	// Like Debian's unit, a start returns once HAProxy listens.
	const unit = "[Service]\nType=notify\nExecStart=/usr/sbin/haproxy -Ws -f /etc/haproxy/haproxy.cfg\n"
	if err := os.WriteFile(filepath.Join(bin, "units/haproxy.service"), []byte(unit), 0o644); err != nil {
		t.Fatal(err)
	}
}
