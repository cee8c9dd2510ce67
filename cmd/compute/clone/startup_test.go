package clone

import (
	"log/slog"
	"os"
	"path/filepath"
	"testing"
)

// A retry after a full disk must not continue with a mount that the next supervisor cannot find.
func TestMountRunsOnlyIfRecorded(t *testing.T) {
	h := Home(t.TempDir())
	obstacle := h.processes("a") + ".new"
	must(t, os.MkdirAll(filepath.Join(obstacle, "contents"), 0o700))
	program := mountProgram(t, "exec sleep 600")
	k := newKeeper(h, &Clone{Name: "a"}, program, slog.New(slog.DiscardHandler))
	t.Cleanup(func() {
		k.Mount.Kill()
		k.watched.Wait()
	})

	if err := k.launchMount(t.Context()); err == nil {
		t.Fatal("the mount was recorded despite the obstacle")
	}
	if k.Mount.Alive() {
		t.Fatal("a mount runs that is not recorded")
	}

	must(t, os.RemoveAll(obstacle))
	must(t, k.launchMount(t.Context()))
	recorded, err := h.getProcesses("a")
	if err != nil || !recorded.Mount.Alive() {
		t.Errorf("the recorded mount %+v does not run: %v", recorded.Mount, err)
	}
}
