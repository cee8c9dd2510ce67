//go:build long

package e2e

import (
	"context"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"syscall"
	"testing"

	"everpage/cmd/compute/clone"
	"everpage/deploy/test/clonetest"
	"everpage/deploy/test/internal/ledger"
	"everpage/deploy/test/nodetest"
	"everpage/deploy/test/pgtest"
	"everpage/wal/pg"
)

// mountSite is a directory for restore --mount, with its supervisor.
type mountSite struct {
	t    *testing.T
	node *nodetest.Node
	home cloneHome
	dir  string
}

// restoreReport is what restore prints.
type restoreReport struct {
	LSN      pg.LSN
	Timeline uint32
	Notes    []string
	Warning  string
	State    string
}

func (m mountSite) restore(args ...string) (r restoreReport) {
	m.t.Helper()
	noError(m.t, m.node.JSON(m.t.Context(), &r, slices.Concat([]string{"restore", m.dir, "--clones", m.home.Dir}, args)...))
	return r
}

// mount restores the directory, and gives it up when the test ends.
func (m mountSite) mount(args ...string) restoreReport {
	m.t.Helper()
	report := m.restore(append(args, "--mount")...)
	m.t.Cleanup(func() {
		logMounts(m.t, m.home)
		if r := m.node.Run(context.Background(), "restore", m.dir, "--clones", m.home.Dir, "--unmount", "--force"); r.Code != 0 {
			m.t.Errorf("could not unmount: %s", r.Stderr)
		}
	})
	return report
}

func (m mountSite) overlay() string { return clone.OverlayOf(m.dir) }

func (m mountSite) mountPID() int {
	m.t.Helper()
	entries, _ := filepath.Glob(filepath.Join(m.home.Dir, "restore-*"))
	if len(entries) != 1 {
		m.t.Fatalf("the supervisor has the entries %v", entries)
	}
	pid, _ := m.home.processes(m.t, filepath.Base(entries[0]))
	if pid == 0 {
		m.t.Fatal("the directory has no mount process")
	}
	return pid
}

// crashMount kills the mount process, and then does what the server's manager would.
func (m mountSite) crashMount(s *pgtest.Server) {
	m.t.Helper()
	noError(m.t, syscall.Kill(m.mountPID(), syscall.SIGKILL))
	eventually(m.t, "the server ends with its mount", func() (bool, string) { return !s.Running(), s.LogTail() })
	m.restore("--remount")
	noError(m.t, s.StartAgain(m.t.Context()))
}

// startServer starts a server that, unlike most in tests, syncs its files.
func (m mountSite) startServer(port int) *pgtest.Server {
	m.t.Helper()
	settings := map[string]string{"fsync": "on", "shared_buffers": "16MB"}
	return openServer(m.t, m.dir, pgtest.Config{Port: port, Settings: settings, ReadyTimeout: patience})
}

// logMounts shows the logs in a home if the test has failed.
func logMounts(t *testing.T, home cloneHome) {
	if !t.Failed() {
		return
	}
	logs, _ := filepath.Glob(filepath.Join(home.Dir, "*", "*.log"))
	for _, name := range append(logs, filepath.Join(home.Dir, "supervisor.log")) {
		text, _ := os.ReadFile(name)
		t.Logf("%s:\n%s", name, text[max(0, len(text)-2000):])
	}
}

// newExt4 mounts a file system of its own until the test ends.
func newExt4(t *testing.T, bytes int64) (disk *clonetest.Disk, dir string) {
	t.Helper()
	dir = sharedDirectory(t)
	disk, err := clonetest.NewDisk(t.Context(), t.TempDir(), dir, bytes)
	noError(t, err)
	t.Cleanup(func() { noError(t, disk.Unmount(context.Background())) })
	return disk, dir
}

// superviseIn is newCloneHome in a given directory.
func superviseIn(t *testing.T, n *nodetest.Node, dir string) cloneHome {
	t.Helper()
	noError(t, os.MkdirAll(dir, 0o755))
	clones, err := nodetest.StartClonesIn(dir, n)
	noError(t, err)
	t.Cleanup(func() { noError(t, clones.Close()) })
	return cloneHome{clones}
}

func buildVariant(t *testing.T, edits []nodetest.Edit) string {
	t.Helper()
	dir := sharedDirectory(t)
	noError(t, os.Chmod(dir, 0o755))
	binary, err := nodetest.BuildVariant(t.Context(), dir, edits...)
	noError(t, err)
	return binary
}

func runAs(t *testing.T, account *syscall.Credential, program string, args ...string) {
	t.Helper()
	cmd := exec.Command(program, args...)
	cmd.Dir = "/"
	cmd.Env = []string{"PATH=" + os.Getenv("PATH"), "LC_ALL=C.UTF-8"}
	cmd.SysProcAttr = &syscall.SysProcAttr{Credential: account}
	if out, err := cmd.CombinedOutput(); err != nil {
		t.Fatalf("%s: %v\n%s", cmd, err, out)
	}
}

func wantCommits(t *testing.T, s *pgtest.Server, commits []ledger.Commit) {
	t.Helper()
	rows, err := ledger.Read(withPatience(t), s.ConnString("postgres"), ledger.SelectRows)
	noError(t, err)
	if lost := rows.Missing(commits); len(lost) > 0 {
		t.Fatalf("%d of %d commits are lost; the first: %+v", len(lost), len(commits), lost[0])
	}
}

// awaitHorizon waits until retention has moved the horizon of main beyond an LSN.
func awaitHorizon(t *testing.T, n *nodetest.Node, beyond pg.LSN) {
	t.Helper()
	eventually(t, fmt.Sprint("the horizon passes ", beyond), func() (bool, string) {
		var info struct {
			Branches []struct {
				window
				Alias string
			}
		}
		noError(t, n.JSON(t.Context(), &info, "info"))
		for _, b := range info.Branches {
			if b.Alias == "main" && b.Horizon > beyond {
				return true, ""
			}
		}
		return false, n.Must(t, "retention", "show")
	})
}
