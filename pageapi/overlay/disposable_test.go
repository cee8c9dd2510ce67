package overlay

import (
	"errors"
	"os"
	"path/filepath"
	"testing"
)

func TestOnlyASealedOrNewOverlayOpens(t *testing.T) {
	for state, opens := range map[string]bool{
		string(newState()): true, string(sealedState): true, string(closedState): false, "new of-an-earlier-boot\n": false, "seal": false, "": false,
	} {
		dir := t.TempDir()
		noError(t, os.Mkdir(filepath.Join(dir, metaDir), 0o700))
		if state != "" {
			noError(t, os.WriteFile(filepath.Join(dir, stateFile), []byte(state), 0o600))
		}
		d, err := openDisk(dir)
		noError(t, err)
		if err := unseal(d); (err == nil) != opens || (err != nil && !errors.Is(err, ErrDisposed)) {
			t.Errorf("state %q: %v", state, err)
		}
		if err := unseal(d); !errors.Is(err, ErrDisposed) {
			t.Errorf("state %q, after a crash: %v", state, err)
		}
		noError(t, d.close())
	}
}
