package e2e

import (
	"os"
	"path/filepath"
	"strings"
	"testing"
)

// TestBaseBackupThatKeepsFailing_Slow: the server can't read one of its files, so that each base backup fails. That is
// told once, by attach --wait too, and the next attempt comes when somebody asks for it.
func TestBaseBackupThatKeepsFailing_Slow(t *testing.T) {
	t.Parallel()
	if os.Getuid() != 0 {
		t.Skip("only root makes files that the server can't read")
	}
	s := newPrimary(t)
	secret := filepath.Join(s.DataDir(), "of root")
	noError(t, os.WriteFile(secret, []byte("x"), 0o600))
	n := newNode(t)
	refused(t, n, 1, []string{`could not open file "./of root"`, "move the file elsewhere", "everpage attach"}, "attach", s.URI("postgres"), "--wait", "--quiet")
	waitState(t, n, "stopped", "of root")
	if told := strings.Count(n.Log(), "of root"); told != 1 {
		t.Errorf("the log tells of the file %d times:\n%s", told, n.Log())
	}
	noError(t, os.Remove(secret))
	attach(t, n, s)
}
