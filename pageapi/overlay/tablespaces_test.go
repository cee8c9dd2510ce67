package overlay

import (
	"os"
	"path"
	"testing"

	"everpage/wal/pg"
)

func TestLocationOfADroppedTablespace(t *testing.T) {
	m := &model{T: t}
	dir, emptied, reused := t.TempDir(), t.TempDir(), t.TempDir()
	gone := path.Join(emptied, "gone")
	m.must(os.Mkdir(path.Join(dir, "pg_tblspc"), 0o700))
	m.must(os.Mkdir(path.Join(reused, metaDir), 0o700))
	m.must(os.Symlink(reused, path.Join(dir, tablespaceLink(4))))
	main, err := openDisk(dir)
	m.must(err)
	all, err := openTablespaces(main, map[pg.Oid]string{1: gone, 2: emptied, 3: reused, 4: reused}, os.Geteuid())
	m.must(err)
	defer all.close()
	if len(all.locations) != 1 || all.locations[4] != reused {
		t.Errorf("these would be mounted: %v", all.locations)
	}

	// The location may also be deleted while the overlay is open.
	m.must(os.RemoveAll(reused))
	_, err = all.readDir(TablespaceRoot(4))
	m.must(ignoreMissing(err))
}
