package overlay

import (
	"encoding/json"
	"os"
	"path"
	"syscall"
	"testing"

	"everpage/deploy/test/randtest"
	"everpage/pageapi/datadir"
	"everpage/wal/pg"
)

// An fsync of hydration may fail while the server has the file closed. Its writes must not silently revert.
func TestFailedSyncIsRemembered(t *testing.T) {
	m := newModel(t, randtest.New(t))
	const p = "base/5/16384"
	m.write(p, m.names[p].now)
	for _, m.disk.syncErr = range []error{syscall.EIO, nil} {
		m.with(p, func(f *File) {
			if f.Sync(true) == nil {
				t.Error("Sync succeeded")
			}
		})
	}
	m.same()
	if m.dir.Intact().Err() == nil {
		t.Error("the overlay counts as intact")
	}
}

// A process is killed before it has synced the log of ends, and the power is lost after its successor has started.
func TestKillAndThenPowerLoss(t *testing.T) {
	r := randtest.New(t)
	for range 50 {
		m := newModel(t, r)
		const p = "base/5/16384"
		m.write(p, m.names[p].now)
		s, _ := m.dir.rels.segmentOf(p)
		_, err := m.dir.complete(t.Context(), s, nil, func(int64) {})
		m.must(err)
		m.must(m.dir.ends.add(whole, s))
		m.open()
		m.must(m.disk.syncDir(pagesDir))
		m.crash()
		m.same()
	}
}

func TestDissolveWaitsForATablespacesDisk(t *testing.T) {
	m := &model{T: t}
	dir, location := t.TempDir(), t.TempDir()
	for _, name := range []string{metaDir, "global", "pg_tblspc"} {
		m.must(os.Mkdir(path.Join(dir, name), 0o700))
	}
	origin, err := json.Marshal(Origin{Format: evictionFormat, Major: 15, Tablespaces: map[pg.Oid]string{1: location}})
	m.must(err)
	m.must(os.WriteFile(path.Join(dir, originFile), origin, 0o600))
	m.must(os.WriteFile(path.Join(dir, datadir.ControlPath), nil, 0o600))
	m.must(os.Symlink(location, path.Join(dir, tablespaceLink(1))))
	if Dissolve(dir, os.Geteuid()) == nil {
		t.Fatal("the overlay was dissolved without its tablespace")
	}
	files := pg.Major(15).TablespaceVersionDir()
	m.must(os.MkdirAll(path.Join(location, metaDir, files), 0o700))
	m.must(Dissolve(dir, os.Geteuid()))
	_, err = os.Stat(path.Join(dir, tablespaceLink(1), files))
	m.must(err)
}
