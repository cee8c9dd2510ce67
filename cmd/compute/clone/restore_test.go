package clone

import (
	"errors"
	"log/slog"
	"os"
	"path/filepath"
	"testing"

	"everpage/pageapi/datadir"
	"everpage/pageapi/overlay"
)

func putFileIn(t *testing.T, dir string) {
	t.Helper()
	must(t, errors.Join(os.MkdirAll(dir, 0o700), os.WriteFile(filepath.Join(dir, "PG_VERSION"), nil, 0o600)))
}

// storeRestore records a restore with a tablespace. It has no files, and nothing is mounted.
func storeRestore(t *testing.T) (Home, *Clone) {
	t.Helper()
	h := Home(t.TempDir())
	c := Restore{Dir: t.TempDir(), Account: Account{UID: os.Geteuid(), GID: os.Getegid()}}.entry()
	c.Tablespaces = []string{t.TempDir()}
	err := errors.Join(os.MkdirAll(filepath.Join(OverlayOf(c.Dir), ".everpage"), 0o700), h.makeDirs(c.Name, c.Account), h.putEntry(c))
	must(t, err)
	return h, c
}

func TestMountHidesNoFiles(t *testing.T) {
	_, c := storeRestore(t)
	putFileIn(t, c.Dir)
	says(t, c.checkMountPoint(), "not part of the restore")
	putFileIn(t, c.Tablespaces[0])
	says(t, c.prepareRestore(&datadir.Tree{}), "tablespace", "is not empty")
	c.Tablespaces[0] = filepath.Join(c.Dir, "inner")
	says(t, c.prepareRestore(&datadir.Tree{}), "inside of the data directory")
}

func TestOverlayCannotReplaceALink(t *testing.T) {
	link := filepath.Join(t.TempDir(), "link")
	must(t, os.Symlink(t.TempDir(), link))
	says(t, checkRenamable(link), "is a mount point or a link")
}

func TestRestoreWithDataIsNotCleared(t *testing.T) {
	h, c := storeRestore(t)
	client := &Client{home: h}
	putFileIn(t, c.Tablespaces[0])
	says(t, client.ClearEmptied(t.Context(), c.Dir), "but its tablespace")
	putFileIn(t, OverlayOf(c.Dir))
	says(t, client.ClearEmptied(t.Context(), c.Dir), "is a mounted restore already")
}

func TestRestoreHasOneSupervisor(t *testing.T) {
	_, c := storeRestore(t)
	other := &Client{home: Home(t.TempDir())}
	_, err := other.FindRestore(t.Context(), Restore{Dir: c.Dir, Account: c.Account})
	says(t, err, "has another supervisor")
}

func TestRestoreThatLacksPagesIsNotUnmounted(t *testing.T) {
	h, c := storeRestore(t)
	putFileIn(t, OverlayOf(c.Dir))
	k := newKeeper(h, c, "", slog.New(slog.DiscardHandler))
	says(t, k.handleRestore(t.Context(), unmount), "are not local yet")
	if !overlay.Usable(OverlayOf(c.Dir)) {
		t.Error("the restore was given up")
	}
}

func TestOnlyAnAbsentEntryCountsAsUnmounted(t *testing.T) {
	h, c := storeRestore(t)
	m := &ChildMounts{Home: h}
	results := func() []error {
		return []error{m.KillServers(t.Context(), c.Dir), m.EndAll(t.Context()), m.Abandon(t.Context(), c.Dir)}
	}
	must(t, os.WriteFile(h.spec(c.Name), []byte("{"), 0o600))
	for _, err := range results() {
		says(t, err, h.spec(c.Name))
	}
	must(t, os.Remove(h.spec(c.Name)))
	must(t, errors.Join(results()...)) // it is unfinished, and Abandon removes it
	must(t, errors.Join(results()...))
}
