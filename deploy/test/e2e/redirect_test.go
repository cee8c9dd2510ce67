package e2e

import (
	"os"
	"os/exec"
	"path/filepath"
	"testing"

	"everpage/deploy/test/nodetest"
	"everpage/deploy/test/pgtest"
)

// runWithEnv runs a command that must succeed, with one more environment variable and without --server.
func runWithEnv(t *testing.T, variable string, args ...string) string {
	t.Helper()
	cmd := exec.CommandContext(t.Context(), everpage, args...)
	cmd.Env = append(os.Environ(), variable)
	out, err := cmd.CombinedOutput()
	if err != nil {
		t.Fatalf("%s %s: %v\n%s", variable, cmd, err, out)
	}
	return string(out)
}

// A new --server either takes effect or fails the command, unless the mount does not depend on it.
func TestMountsMoveToARecoveredNode_Slow(t *testing.T) {
	t.Parallel()
	args := []string{"--store", "file://" + t.TempDir(), "--archive-every", "300ms", "--backup-every", "1h", "--shards", "2"}
	s := newSuccession(t, "", newNode(t, args...))
	lost := s.node
	lost.Must(t, "backup", "now")
	s.primary.MustSQL(t, "postgres", "insert into log select generate_series(1, 500000)", "checkpoint")
	archivedAll(t, lost, s.primary)
	lost.Must(t, s.restore("standby", "--standby", "--mount", "--disk", "192MB")...)
	copied := s.home.create(t, "copy")
	archivedAll(t, lost, s.primary)
	remount, start := s.restore("standby", "--remount"), []string{"clone", "start", "copy", "--clones", s.home.Dir}

	closed := "127.0.0.1:" + pgtest.ClosedPort()
	wantText(t, output(t, lost, append(remount, "--server", closed, "--timeout", "2s")...), "keeps its servers")
	lost.Kill9()
	for _, command := range [][]string{remount, start} {
		command = append(command, "--timeout", "500ms")
		wantText(t, output(t, lost, command...), "keeps its servers")
		wantText(t, runWithEnv(t, "EVERPAGE_SERVER="+closed, command...), "keeps its servers")
		refused(t, lost, 5, []string{"could not switch to " + closed, "--timeout"}, append(command, "--server", closed)...)
	}

	recovered := nodetest.New(t, nodetest.Config{Binary: everpage, Data: t.TempDir(), Args: append(args, "--recover")})
	for _, command := range [][]string{remount, start} {
		recovered.Must(t, append(command, "--timeout", patience.String())...)
	}
	sources, _ := filepath.Glob(filepath.Join(s.home.Dir, "*", "source.json"))
	if len(sources) != 2 {
		t.Fatalf("the supervisor has the sources %v", sources)
	}
	for _, path := range sources {
		wantText(t, textOfFile(t, path), recovered.Address())
	}
	want(t, copied.URI, countLog, "500000")
}
