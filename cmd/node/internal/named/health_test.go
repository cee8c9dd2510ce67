package named

import (
	"errors"
	"os"
	"path/filepath"
	"testing"

	"everpage/cluster"
)

func TestTemporaryFileIsNoUnrecoveredBranch(t *testing.T) {
	k := &Keeper{opt: Options{Dir: t.TempDir()}}
	if err := RecordUnrecovered(k.opt.Dir, "dev", errors.New("its layer is missing")); err != nil {
		t.Fatal(err)
	}
	if err := os.WriteFile(filepath.Join(k.opt.Dir, unrecoveredDir, ".dev1234"), nil, 0o600); err != nil {
		t.Fatal(err)
	}
	if notes := k.unrecovered(&cluster.State{}); len(notes) != 1 || notes["dev"] == nil {
		t.Errorf("got %v, want only the branch dev", notes)
	}
}
