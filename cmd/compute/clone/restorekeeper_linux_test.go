package clone

import (
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"testing"

	"golang.org/x/sys/unix"
)

func TestExitedPostmasterIsFoundUntilItIsReaped(t *testing.T) {
	c := &Clone{Dir: filepath.Join(t.TempDir(), "data")}
	postmaster := exec.Command("sleep", "600")
	must(t, postmaster.Start())
	pid := postmaster.Process.Pid
	must(t, os.Mkdir(OverlayOf(c.Dir), 0o700))
	must(t, os.WriteFile(filepath.Join(OverlayOf(c.Dir), "postmaster.pid"), fmt.Appendf(nil, "%d\n%s\n", pid, c.Dir), 0o600))
	if found := c.exitedPostmaster(); len(found) != 0 {
		t.Error("a running process counts as exited")
	}

	must(t, postmaster.Process.Kill())
	must(t, unix.Waitid(unix.P_PID, pid, new(unix.Siginfo), unix.WEXITED|unix.WNOWAIT, nil))
	if found := c.exitedPostmaster(); len(found) != 1 || found[0].PID != pid {
		t.Errorf("found %v, want the zombie %d", found, pid)
	}
	_ = postmaster.Wait() // it was killed
}
