package clone

import (
	"context"
	"encoding/binary"
	"log/slog"
	"os"
	"path/filepath"
	"testing"

	"everpage/pageapi/datadir"
	"everpage/wal/pg"
)

func TestLeftoverOverlayIsNotReused(t *testing.T) {
	if err := CanMount(); err != nil {
		t.Skip(err)
	}
	client := &Client{home: Home(t.TempDir())}
	dir := filepath.Join(t.TempDir(), "data")
	must(t, client.CheckRestore(dir))
	putFileIn(t, OverlayOf(dir))
	says(t, client.CheckRestore(dir), OverlayOf(dir)+" is not empty")
}

func TestRestoreWithoutItsOverlayIsNotMounted(t *testing.T) {
	h, c := storeRestore(t)
	must(t, os.RemoveAll(OverlayOf(c.Dir)))
	k := newKeeper(h, c, "", slog.New(slog.DiscardHandler))
	says(t, k.startRestore(t.Context(), t.Context()), "its data is not in "+OverlayOf(c.Dir))

	other := &Client{home: Home(t.TempDir())}
	_, err := other.FindRestore(t.Context(), Restore{Dir: c.Dir, Account: c.Account})
	says(t, err, ErrNotMounted.Error())
}

func TestRestoreMustFitItsDisk(t *testing.T) {
	tree, err := datadir.Plan(t.Context(), emptyCluster{}, datadir.Options{At: 0x2001000, Timeline: 2})
	must(t, err)
	for _, c := range []struct {
		name       string
		disk       int64
		maxWALSize string
		want       string
	}{
		{"limit without room for WAL", 64 << 20, "32MB", "too small for the primary's max_wal_size"},
		{"limit above the free space", 1 << 60, "32MB", "not enough disk space: --disk is"},
		{"no limit", 0, "2000TB", "this includes max_wal_size and room for writes"},
	} {
		t.Run(c.name, func(t *testing.T) {
			tree.Settings = map[string]string{"max_wal_size": c.maxWALSize}
			r := Restore{Dir: t.TempDir(), Account: Account{UID: os.Geteuid(), GID: os.Getegid()}, Disk: c.disk}
			says(t, r.entryOf(tree).prepareRestore(tree), c.want)
		})
	}
}

// emptyCluster is a source without relations.
type emptyCluster struct{ datadir.Source }

func (emptyCluster) Cluster(context.Context, pg.LSN) (*datadir.Cluster, error) {
	emptyMap := make([]byte, 512)
	binary.LittleEndian.PutUint32(emptyMap, 0x592717) // RELMAPPER_FILEMAGIC
	return &datadir.Cluster{
		Control: pg.ControlFile{
			Major: 15, SystemID: 42, WALSegmentSize: 1 << 20, WALLevel: pg.WALLevelReplica, State: pg.DBInProduction,
			Copy: pg.CheckPoint{Timeline: 1, NextXID: 1000, NextOid: 20000, NextMulti: 1, OldestXID: 700, OldestMulti: 1},
		},
		RelMaps: []datadir.RelMap{{Spc: pg.GlobalTablespace, Data: emptyMap}},
	}, nil
}

func (emptyCluster) Relations(context.Context, pg.LSN, func(datadir.Relation) error) error {
	return nil
}

func (emptyCluster) SLRUSegments(context.Context, pg.LSN, pg.SLRU) ([]datadir.SLRUSegment, error) {
	return nil, nil
}

func (emptyCluster) Damaged(context.Context, pg.LSN, func(datadir.Damage) error) error { return nil }
