package manual

import (
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"strings"
	"testing"
)

var readmeSubject = subject{
	elsewhere: map[string]string{"README.md": "TestREADME and TestLocalClusterOfTheREADME_Slow"},
	notRun:    []string{"git clone URL "}, // the release check runs its targets
	situations: map[string][]command{
		"README.md#replace-a-lost-primary": {
			{prompt: "db#", text: "pg_ctlcluster 15 main stop -m immediate; rm -r /var/lib/postgresql/15/main"},
		},
	},
}

const localClusterSection = "a-primary-on-a-local-cluster"

// The README's quick start needs nothing but a server as Debian creates it: no database, password or setting.
func TestREADME(t *testing.T) {
	r := newBareReader(t, machinePrograms(t), "db")
	r.pasted = true
	r.must("db#", "pg_createcluster 15 main --start -- --no-sync")
	r.follow("README.md", sectionsExcept(t, "README.md", localClusterSection)...)
}

// newLocalClusterReader starts a machine without a checkout. Root's home directory has a copy of the manual as
// "make install" installs it, which includes the script of the local cluster.
func newLocalClusterReader(t *testing.T) *reader {
	bin := machinePrograms(t)
	install := exec.CommandContext(t.Context(), filepath.Join(root, "deploy/package/install.sh"), "install")
	install.Env = append(os.Environ(), "BINARY="+binary(t), "DESTDIR=", "PREFIX="+filepath.Join(bin, "prefix"))
	if out, err := install.CombinedOutput(); err != nil {
		t.Fatalf("%s: %v: %s", install, err, out)
	}
	r := newBareReader(t, bin, "node1")
	r.pasted = true
	r.must("node1#", "cp -r /usr/local/bin/prefix/share/doc/everpage/. .")
	return r
}

func TestLocalClusterOfTheREADME_Slow(t *testing.T) {
	t.Parallel()
	newLocalClusterReader(t).follow("README.md", localClusterSection)
}

// The local cluster starts beside other servers, and returns the same page while any one node is dead.
func TestLocalCluster_Slow(t *testing.T) {
	t.Parallel()
	r := newLocalClusterReader(t)
	r.must("node1#", "pg_createcluster 15 main --start -- --no-sync; systemctl start everpage")

	out, err := r.run("node1#", "EVERPAGE_CLUSTER_PGPORT=5432 deploy/local-cluster.sh start")
	if err == nil || !strings.Contains(out, "in use") {
		t.Errorf("start on a port that is in use: %v\n%s", err, out)
	}
	out, err = r.run("node1#", "EVERPAGE_CLUSTER_DIR=deploy deploy/local-cluster.sh stop")
	if err == nil || !strings.Contains(out, "not created by this script") {
		t.Fatalf("stop in a foreign directory: %v\n%s", err, out)
	}

	out = r.must("node1#", "EVERPAGE_CLUSTER_SCALE=1 EVERPAGE_STORE=file:///srv/store deploy/local-cluster.sh start")
	get := regexp.MustCompile(`everpage page get .*`).FindString(out)
	if get == "" {
		t.Fatalf("start suggests no read:\n%s", out)
	}
	link := regexp.MustCompile(`http://127\.0\.0\.1:\d+/\S+`)
	first := link.FindString(out)
	if first == "" {
		t.Errorf("start prints no link to the console:\n%s", out)
	}
	if out := r.must("node1#", "everpage status --server $(deploy/local-cluster.sh servers)"); strings.Contains(out, "warning") {
		t.Errorf("a new cluster warns:\n%s", out)
	}
	r.must("node1#", "everpage doctor --server $(deploy/local-cluster.sh servers)")
	r.must("node1#", "test ! -e /srv/store")
	r.must("node1#", get+" --format raw >first")

	route := regexp.MustCompile(`is on node\d, node\d; (node\d) .*answered`)
	for _, node := range threeNodes {
		r.must("node1#", "deploy/local-cluster.sh kill "+node)
		out = r.must("node1#", get+" --format raw | cmp - first")
		if m := route.FindStringSubmatch(out); m == nil || m[1] == node {
			t.Errorf("the route without %s: %s", node, out)
		}
		if again := link.FindString(r.must("node1#", "deploy/local-cluster.sh console")); again == "" || again == first {
			t.Errorf("the link to the console without %s: %q", node, again)
		}
		r.must("node1#", "deploy/local-cluster.sh restart "+node)
	}
	r.must("node1#", "deploy/local-cluster.sh stop --keep && deploy/local-cluster.sh start")
	r.must("node1#", get+" --format raw | cmp - first")
	r.must("node1#", "deploy/local-cluster.sh stop; test ! -e /tmp/everpage-cluster")
	if out, err := r.run("node1#", "pgrep -af '/tmp/[e]verpage-cluster'"); err == nil {
		t.Errorf("processes are left:\n%s", out)
	}
	resumeAfterMove(t, r)
}

// Only "stop" deletes the database. Killing all of the cluster's processes on the test's machine stands in for a reboot.
func TestLocalClusterOutlastsACrash_Slow(t *testing.T) {
	t.Parallel()
	r := newLocalClusterReader(t)
	const crash = `pids=$(pgrep -f '/tmp/[e]verpage-cluster|[p]ostgres: '); kill -STOP $pids; kill -KILL $pids; ` +
		`while pgrep -f '/tmp/[e]verpage-cluster|[p]ostgres: ' >/dev/null; do sleep 0.1; done`
	for _, flags := range []string{"", "--disk 256MB"} {
		out := r.must("node1#", "EVERPAGE_CLUSTER_SCALE=1 deploy/local-cluster.sh start "+flags)
		psql := regexp.MustCompile(`psql '.*'`).FindString(out)
		if flags != "" {
			r.must("node1#", "deploy/local-cluster.sh move")
		}
		r.must("node1#", psql+" -c 'CREATE TABLE mine AS SELECT 4711 AS id'")
		out, err := r.run("node1#", "deploy/local-cluster.sh start")
		if err == nil || !strings.Contains(out, "stop --keep") {
			t.Errorf("a second start must advise keeping the database: %v\n%s", err, out)
		}

		r.must("node1#", crash)
		out, err = r.run("node1#", "deploy/local-cluster.sh move")
		if err == nil || !strings.Contains(out, "continue it with: deploy/local-cluster.sh start") {
			t.Errorf("a move in a stopped cluster must advise starting it: %v\n%s", err, out)
		}
		r.must("node1#", "EVERPAGE_CLUSTER_SCALE=1 deploy/local-cluster.sh start "+flags)
		if out := r.must("node1#", psql+" -At -c 'TABLE mine'"); strings.TrimSpace(out) != "4711" {
			t.Errorf("start %s: the table has %q after a crash", flags, out)
		}
		r.must("node1#", "deploy/local-cluster.sh stop")
	}

	// A start that has failed leaves its logs until "stop".
	if out, err := r.run("node1#", "deploy/local-cluster.sh start --disk nonsense"); err == nil {
		t.Fatalf("start with an invalid size succeeded:\n%s", out)
	}
	r.must("node1#", crash)
	out, err := r.run("node1#", "deploy/local-cluster.sh start")
	if err == nil || !strings.Contains(out, "delete it with: deploy/local-cluster.sh stop") {
		t.Errorf("start after a failed one: %v\n%s", err, out)
	}
	r.must("node1#", "test -s /tmp/everpage-cluster/primary.log && deploy/local-cluster.sh stop")
}

// resumeAfterMove checks that the agent which was stopped last continues. If the other one did, that would be a
// take-over, which empties unlogged tables.
func resumeAfterMove(t *testing.T, r *reader) {
	r.must("node1#", "EVERPAGE_CLUSTER_SCALE=1 deploy/local-cluster.sh start --disk 256MB")
	out := r.must("node1#", "deploy/local-cluster.sh move")
	psql := regexp.MustCompile(`psql '.*'`).FindString(out)
	if psql == "" {
		t.Fatalf("move does not say how to connect:\n%s", out)
	}
	r.must("node1#", psql+" -c 'CREATE UNLOGGED TABLE scratch AS SELECT 4711 AS id'")
	r.must("node1#", "deploy/local-cluster.sh stop --keep && deploy/local-cluster.sh stop --keep && deploy/local-cluster.sh start")
	if out := r.must("node1#", psql+" -At -c 'TABLE scratch'"); strings.TrimSpace(out) != "4711" {
		t.Errorf("the unlogged table has %q after a restart", out)
	}
	r.must("node1#", "deploy/local-cluster.sh stop")
}
