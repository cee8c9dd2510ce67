//go:build long

package e2e

import (
	"fmt"
	"os"
	"os/exec"
	"slices"
	"strings"
	"testing"

	"everpage/deploy/test/nodetest"
)

// When import returns, the history survives a crash of all nodes, and their loss.
func TestImportIsDurable(t *testing.T) {
	for _, stored := range []bool{false, true} {
		t.Run(fmt.Sprint("store=", stored), func(t *testing.T) {
			a, args := newArchivedServer(t), []string{}
			if stored {
				args = []string{"--store", "file://" + a.path("store")}
			}
			nodes := newCluster(t, 3, args...)
			last, _ := a.commit(updateItems)
			a.imports(nodes[1], 0, "archive", last, a.args()...)
			last, _ = a.commit(updateItems)
			a.imports(nodes[2], 0, "archive", last, a.args()...)
			for _, n := range nodes {
				n.Kill9()
			}
			if stored {
				nodes = []*nodetest.Node{newNode(t, append(args, "--recover")...)}
			} else {
				started := make(chan error)
				for _, n := range nodes {
					go func() { started <- n.StartAgain(t.Context()) }()
				}
				a.check(<-started, <-started, <-started)
			}
			for _, n := range nodes {
				waitReadable(t, n, last)
			}
			last, _ = a.commit(updateItems)
			a.imports(nodes[0], 0, "archive", last, a.args()...)
			attach(t, nodes[0], a.Server)
			compareStopped(t, nodes[0], a.Server)
		})
	}
}

// The stanza has two repositories, a backup on an abandoned timeline, a long hole, and options that write elsewhere.
func TestImportChoosesAndConfinesPgBackRest(t *testing.T) {
	a, n := newArchivedServer(t), newNode(t)
	shell := func(script string) string {
		t.Helper()
		cmd := exec.Command("runuser", "-u", "postgres", "--", "sh", "-ec", script)
		cmd.Dir = a.path("wal")
		out, err := cmd.CombinedOutput()
		if err != nil {
			t.Fatalf("%s: %v\n%s", script, err, out)
		}
		return string(out)
	}
	configure := func(lines string) {
		shell("printf '%s\\n' " + strings.ReplaceAll(lines, "\n", "") + " >> conf")
	}
	tool := "pgbackrest --stanza=main --config=" + a.path("wal/conf")
	configure(fmt.Sprintf(`'[main]' pg1-path=%s pg1-port=%d pg1-socket-path=%s repo1-path=$PWD/1 repo2-path=$PWD/2 start-fast=y
		repo1-cipher-type=aes-256-cbc repo1-cipher-pass=test repo1-bundle=y repo2-bundle=y compress-type=none
		lock-path=$PWD/lock log-path=$PWD spool-path=$PWD/spool`, a.DataDir(), a.Port(), a.SocketDir()))
	shell("mkdir -p space spool/archive/main/out; " + tool + " stanza-create")
	a.MustSQL(t, "postgres", "alter system set archive_command = '"+tool+" archive-push %p'", "select pg_reload_conf()",
		"create tablespace space location '"+a.path("wal/space")+"'", "alter table items set tablespace space")
	shell(tool + " backup; " + tool + " backup --repo=2")
	beforeHole, _ := a.commit(updateItems)
	for range 10 {
		_, segment := a.commit(updateItems)
		shell("rm ?/archive/main/*/*/" + segment[len(segment)-24:] + "*")
	}
	fork, segment := a.commit(updateItems)
	shell(tool + " backup --type=incr")
	a.commit(updateItems)
	shell("cp conf plain")
	a.check(a.Kill9(t.Context()))
	configure(`pg1-host=localhost delta=y link-all=y link-map=pg_wal=$PWD/link tablespace-map=space=$PWD/mapped db-include=none
		archive-async=y recovery-option=archive_cleanup_command=false`)
	t.Setenv("PGBACKREST_TYPE", "diff")
	t.Setenv("PGBACKREST_PG1_PATH", a.path("wal/data"))
	args := []string{"import", "--pgbackrest=main", "--pgbackrest-config=" + a.path("wal/conf"), "--work-dir=" + a.path("work"), "-ojson"}
	const listing = "find . -printf '%p %T@\n'"
	before := shell(listing)
	a.imports(n, 1, "hole", beforeHole, args...)
	wantText(t, a.imports(n, 1, "hole", beforeHole, args...), "of repository 2") // it resumes from the newest backup in the history
	if shell(listing) != before {
		t.Error("pgBackRest wrote outside the work directory")
	}

	a.importsWithFaultyRepositories(n, args)
	refused(t, n, 1, []string{`no repository has a stanza "mian"`}, slices.Replace(slices.Clone(args), 1, 2, "--pgbackrest=mian")...)

	a.check(os.Unsetenv("PGBACKREST_PG1_PATH"))
	next := "00000002" + segment[len(segment)-16:]
	shell(fmt.Sprintf(`printf '1\t%s\tfork\n' > 00000002.history; cp %s/%s %s
		for f in 00000002*; do pgbackrest --stanza=main --config=$PWD/plain archive-push $PWD/$f; done`, fork, a.WALDir(), segment[len(segment)-24:], next))
	text := a.imports(n.Source("second"), 0, "target", beforeHole, append(args, "--from=now", "--to="+beforeHole.String(), "--timeline=2")...)
	a.runSuggested(text)
	if strings.Count(text, "ignoring backup") != 1 {
		t.Errorf("one backup is on an abandoned timeline:\n%s", text)
	}
}

// importsWithFaultyRepositories plans with a third repository that lacks the stanza, and with a wrong passphrase.
func (a *archivedServer) importsWithFaultyRepositories(n *nodetest.Node, args []string) {
	plan := func(setting string) (string, error) {
		cmd := exec.Command(everpage, append(args, "--dry-run", "--server", n.Address())...)
		cmd.Env = append(cmd.Environ(), setting)
		out, err := cmd.CombinedOutput()
		return string(out), err
	}
	if out, err := plan("PGBACKREST_REPO3_PATH=" + a.t.TempDir()); err != nil || !strings.Contains(out, "ignoring repository 3") {
		a.t.Errorf("a repository without the stanza: %v\n%s", err, out)
	}
	if out, err := plan("PGBACKREST_REPO1_CIPHER_PASS=wrong"); err == nil || !strings.Contains(out, "repo1-cipher-pass") {
		a.t.Errorf("a wrong passphrase: %v\n%s", err, out)
	}
}
