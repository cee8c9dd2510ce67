//go:build long

package manual

import (
	"fmt"
	"regexp"
	"strings"
	"testing"

	"everpage/deploy/test/s3test"
)

const (
	versionsGuide = "docs/reference/store.md"
	guideAsOf     = "2026-03-01T14:05:00Z" // stands for the time that Everpage advises

	lockedURL = "s3://bucket/prefix?endpoint=http://s3.example"
	newURL    = "s3://bucket/new?endpoint=http://s3.example"
	copyURL   = "s3://second/prefix?endpoint=http://s3.example"

	aws       = "aws --endpoint-url http://s3.example "
	storeKeys = "/etc/everpage/node-secrets/store.keys"
	withKeys  = " --store-key-file " + storeKeys
	pgBin     = "/usr/lib/postgresql/15/bin/"

	ledgerDigest = ` -d postgres -Atc "SELECT count(*), md5(string_agg(id || note, ',' ORDER BY id)) FROM ledger"`
	ledgerChange = ` -d postgres -c "UPDATE ledger SET note = md5(random()::text) WHERE random() < 0.3"`
)

// sourcePorts has the ports of the sources' primaries.
var sourcePorts = map[string]int{"default": 5432, "billing": 5433}

// disaster is a cluster of which only the versions in its bucket and a copy remain.
type disaster struct {
	*reader

	// Digests of the table ledger.
	latest map[string]string // by source
	kept   string
	branch string
}

// An encrypted backup of two sources and a branch is in a locked bucket of MinIO. All current objects, the node and the
// primaries are deleted. The guide brings everything back, once from the versions and once from a copy.
func TestBackupStandsAlone(t *testing.T) {
	bin := machinePrograms(t)
	minio, err := s3test.FetchMinIO(t.Context())
	if err != nil {
		t.Fatal(err)
	}
	onHost(t, "testdata/awscli.sh")
	onHost(t, "cp", minio, bin)
	d := &disaster{reader: newReader(t, bin, "db", "node1", "node2", "node3"), latest: map[string]string{}}
	d.noDoctor = true
	d.startMinIO()
	d.follow(versionsGuide, "create-a-locked-bucket")
	d.startCluster()
	d.work()
	d.checkLocks()
	d.must("node1#", aws+"s3 mb s3://second")
	d.must("node1#", "everpage backup copy '"+copyURL+"'")
	d.loseEverything()

	t.Log("recovering from the versions")
	d.examples.shown[guideAsOf] = d.advisedTime()
	d.follow(versionsGuide, "read-an-emptied-bucket", "restore-from-the-versions", "copy-the-versions", "recover-from-the-new-location")
	d.checkRecovered(newURL)

	t.Log("recovering from the copy")
	d.pids["node2"] = d.pids["node3"] // the guide runs on a fresh machine
	d.exports["node2#"] += "export BACKUP='" + copyURL + "'\n"
	d.follow(versionsGuide, "restore-from-the-versions")
	d.must("node2#", "echo 'store: "+copyURL+"' >>/etc/everpage/everpage.yaml")
	d.follow(versionsGuide, "recover-from-the-new-location")
	d.checkRecovered(copyURL)
}

// await repeats a script until it succeeds.
func (d *disaster) await(prompt, script string) {
	d.t.Helper()
	d.must(prompt, "until "+script+"; do sleep 0.5; done")
}

// startMinIO also gives the nodes' machines the credentials and the key file.
func (d *disaster) startMinIO() {
	d.background("s3#", "MINIO_ROOT_USER=EXAMPLEKEY MINIO_ROOT_PASSWORD=EXAMPLESECRET MINIO_UPDATE=off MINIO_BROWSER=off "+
		"minio server --quiet --address :80 /srv/data")
	d.must("node1#", "everpage store new-key "+storeKeys)
	for _, node := range []string{"node1", "node2", "node3"} {
		if out, err := d.copy("node1#", storeKeys, node+":"+storeKeys); err != nil {
			d.t.Fatalf("%v: %s", err, out)
		}
		d.must(node+"#", "chown everpage "+storeKeys+`
			printf '%s\n' AWS_ACCESS_KEY_ID=EXAMPLEKEY AWS_SECRET_ACCESS_KEY=EXAMPLESECRET >/etc/default/everpage
			mkdir .aws
			printf '%s\n' '[default]' aws_access_key_id=EXAMPLEKEY aws_secret_access_key=EXAMPLESECRET >.aws/credentials`)
	}
	d.await("node1#", "curl -sf http://s3.example/minio/health/cluster")
}

func (d *disaster) startCluster() {
	d.preparePrimary()
	for _, c := range manual.situations["docs/attach.md#attach-a-second-server"] {
		d.must(c.prompt, c.text)
	}
	d.must("node1#", "printf '%s\\n' 'store: "+lockedURL+"' 'store-key-file: "+storeKeys+"' 'archive-every: 1s' 'gc-grace: 2s' "+
		">>/etc/everpage/everpage.yaml; systemctl start everpage")
	for source, port := range sourcePorts {
		d.must("db$", fmt.Sprintf("psql -p %d -c 'CREATE TABLE ledger AS SELECT id, md5(id::text) note FROM generate_series(1, 20000) id'", port))
		d.must("node1#", fmt.Sprintf("everpage attach postgresql://replicator:secret@db.example:%d/postgres --source %s --wait", port, source))
	}
}

// work leaves a kept point below the horizon, a branch, collected garbage, and commits after the last upload of pages.
func (d *disaster) work() {
	d.must("db$", "psql"+ledgerChange)
	d.kept = d.must("db$", "psql"+ledgerDigest)
	d.catchUp()
	d.must("node1#", "everpage keep add release-42; everpage backup now")
	d.must("db$", "psql"+ledgerChange+" -c 'SELECT pg_switch_wal()' -c CHECKPOINT"+ledgerChange)
	d.must("node1#", "everpage retention set 1s --yes; everpage branch create dev")
	d.onBranch("node1#", ledgerChange)
	d.branch = d.onBranch("node1#", ledgerDigest)
	d.await("node1#", "everpage backup now && everpage gc && everpage keep list | grep 'release-42.*yes'")
	d.must("node1#", "everpage backup now; everpage gc")
	for source, port := range sourcePorts {
		psql := fmt.Sprint("psql -p ", port)
		d.must("db$", psql+ledgerChange)
		d.latest[source] = d.must("db$", psql+ledgerDigest)
		end := d.must("db$", psql+" -Atc 'SELECT pg_current_wal_flush_lsn()'")
		d.await("node1#", "everpage restore /srv/"+source+" --source "+source+" --lsn "+end+" --from-store '"+lockedURL+"'"+withKeys)
	}
}

// onBranch runs psql on the branch, through an endpoint on the same machine.
func (d *disaster) onBranch(prompt, arguments string) string {
	d.must(prompt, "echo EVERPAGE_LISTEN=127.0.0.1:5439 >/etc/default/everpage-sql; systemctl start everpage-sql")
	d.await(prompt, "pg_isready -h 127.0.0.1 -p 5439")
	return d.must(prompt, "everpage branch exec dev --endpoint 127.0.0.1:5439 -- psql"+arguments)
}

// checkLocks lets the lock of a needed object end. Doctor must warn of that until the guide's job has run, and of nothing
// else about the guide's bucket.
func (d *disaster) checkLocks() {
	const doctor = "{ everpage doctor || true; }"
	expectNoWarning := func() {
		if out := d.must("node1#", doctor); strings.Contains(out, "Object Lock") || strings.Contains(out, "lifecycle") {
			d.t.Errorf("doctor finds fault with the guide's bucket:\n%s", out)
		}
	}
	expectNoWarning()
	const claim = " --bucket bucket --key prefix/owner/0000000000000001 "
	d.must("node1#", aws+"s3api get-object"+claim+"claim")
	d.await("node1#", aws+"s3api put-object"+claim+"--body claim --object-lock-mode COMPLIANCE "+
		`--object-lock-retain-until-date "$(date -u -d '15 seconds' +%FT%TZ)"`)
	d.await("node1#", doctor+" | grep -A 3 'may not be protected from deletion' | grep 'still needed, ended at'")
	d.follow(versionsGuide, "extend-the-locks")
	expectNoWarning()
}

// loseEverything deletes the layers while the node still runs, and the other objects some seconds later.
func (d *disaster) loseEverything() {
	d.must("node1#", aws+"s3 rm --recursive s3://bucket/prefix/layers/")
	d.must("node1#", "kill -KILL $(cat /run/everpage.pid /run/everpage-sql.pid)")
	d.must("db#", "for name in main billing; do pg_ctlcluster 15 $name stop -m immediate; pg_dropcluster 15 $name; done")
	d.must("node1#", "rm -r /var/lib/everpage; "+aws+"s3 rm --recursive s3://bucket")
	if left := d.must("node1#", aws+"s3api list-objects-v2 --bucket bucket --query Contents"); left != "null" {
		d.t.Fatalf("the bucket still has %s", left)
	}
}

// advisedTime returns the time that the commands advise when they find no backup. Nothing may write to its URL.
func (d *disaster) advisedTime() string {
	refused := func(arguments, pattern string) []string {
		out, err := d.run("node1#", "everpage "+arguments+withKeys)
		found := regexp.MustCompile(pattern).FindStringSubmatch(out)
		if err == nil || found == nil {
			d.t.Fatalf("everpage %s: %v, want a refusal with %s:\n%s", arguments, err, pattern, out)
		}
		return found
	}
	advice := refused("serve --data /srv/refused --recover --store '"+lockedURL+"'", `everpage backup copy NEW_URL --from-store ('\S+as-of=(\S+)').*`)
	command, url, asOf := advice[0], advice[1], advice[2]
	d.must("node1#", strings.Replace(command, "NEW_URL", "file:///srv/advised", 1))
	refused("backup copy file:///srv/nothing --from-store '"+lockedURL+"'", regexp.QuoteMeta(url))
	refused("serve --data /srv/refused --recover --store "+url, "can only be read")
	refused("backup copy "+url+" --from-store '"+copyURL+"'", "can only be read")
	return asOf
}

// checkRecovered checks the guide's restores and its cluster, which must also follow and back up new primaries.
func (d *disaster) checkRecovered(url string) {
	d.expectDirectory("/srv/latest", d.latest["default"])
	d.expectDirectory("/srv/release", d.kept)
	d.must("node2#", "everpage restore /srv/kept --name release-42")
	d.expectDirectory("/srv/kept", d.kept)
	d.expect("the branch", d.onBranch("node2#", ledgerDigest), d.branch)
	d.onBranch("node2#", ledgerChange)
	for source, port := range sourcePorts {
		dir := "/srv/primary-" + source
		d.must("node2#", "everpage restore "+dir+" --in-place --source "+source)
		psql := d.startServer(dir, port)
		d.expect(dir, d.must("node2$", psql+ledgerDigest), d.latest[source])
		d.must("node2#", fmt.Sprintf("everpage attach postgresql://replicator:secret@$(hostname):%d/postgres --source %s --wait", port, source))
		d.must("node2$", psql+ledgerChange)
		d.must("node2#", "everpage backup now --source "+source)
		d.must("node2#", "everpage restore "+dir+"-again --source "+source+" --from-store '"+url+"'"+withKeys)
		d.expectDirectory(dir+"-again", d.must("node2$", psql+ledgerDigest))
	}
	d.must("node2#", "everpage gc; everpage verify; systemctl stop everpage-sql; systemctl stop everpage")
}

// startServer starts PostgreSQL on a restored directory, and returns the psql command for it.
func (d *disaster) startServer(dir string, port int) string {
	d.must("node2#", "chown -R postgres "+dir)
	d.must("node2$", fmt.Sprintf(`%spg_ctl start -D %s -o "-p %d -h '*'"`, pgBin, dir, port))
	return fmt.Sprint(pgBin, "psql -p ", port)
}

func (d *disaster) expectDirectory(dir, want string) {
	psql := d.startServer(dir, 5440)
	d.expect(dir, d.must("node2$", psql+ledgerDigest), want)
	d.must("node2$", pgBin+"pg_ctl stop -D "+dir)
}

func (d *disaster) expect(what, got, want string) {
	if got != want {
		d.t.Errorf("%s has the rows %s, want %s", what, got, want)
	}
}
