package backup

import (
	"context"
	"crypto/rand"
	"os"
	"path/filepath"
	"slices"
	"testing"
	"time"

	"everpage/backup/archive"
	"everpage/backup/store"
)

const orphanedLayer = "layers/1/00000001-0123456789abcdef0123456789abcdef-0123456789ab"

var (
	ownGarbage = []string{
		orphanedLayer,
		"manifests/12/100000000-0123456789abcdef0123456789abcdef-0123456789ab",
		"wal/7000000000000000001/00000001/00000001000000000000000A",
		"wal/7000000000000000001-2/00000002/00000002000000000000000A.00000000-0000A000-0123abcd",
		"wal/7000000000000000001-2/00000002.history",
		"probe/collect-0123456789abcdef",
		"probe/examine-" + rand.Text(),
	}
	foreignFiles = []string{
		"manifests/prod/deployment.yaml", "layers/python-deps.zip", "layers/1/base.tar", orphanedLayer + ".bak",
		"layers/another-cluster/" + orphanedLayer, "wal/000000010000000000000001.gz", "wal/15/000000020000000000000001",
		"probe/readiness.sh", "root/notes", "owner/heartbeat-monitor.sh", ".new/draft", "dumps/shop.dump",
	}
)

// storeWithOldFiles returns a store that has files from a year ago below a prefix, and a function that lists those left.
func storeWithOldFiles(t *testing.T, prefix string, names []string) (s *store.File, left func() []string) {
	dir := t.TempDir()
	then := time.Now().AddDate(-1, 0, 0)
	for _, name := range names {
		file := filepath.Join(dir, prefix, name)
		if err := os.MkdirAll(filepath.Dir(file), 0o700); err != nil {
			t.Fatal(err)
		}
		if err := os.WriteFile(file, []byte(name), 0o600); err != nil {
			t.Fatal(err)
		}
		if err := os.Chtimes(file, then, then); err != nil {
			t.Fatal(err)
		}
	}
	s, err := store.OpenFile(dir)
	if err != nil {
		t.Fatal(err)
	}
	isGone := func(name string) bool {
		_, err := os.Stat(filepath.Join(dir, prefix, name))
		return err != nil
	}
	return s, func() []string { return slices.DeleteFunc(slices.Clone(names), isGone) }
}

func TestCollectionAndHeartbeatLeaveForeignFiles(t *testing.T) {
	foreign := slices.Concat(foreignFiles, []string{"wal/15/00000002.history"})
	own := slices.Concat(ownGarbage, []string{".new/" + rand.Text()})
	s, left := storeWithOldFiles(t, "", slices.Concat(foreign, own))
	heartbeat := Heartbeat{Owner: ownerOf(s, "a")}
	if err := heartbeat.Beat(t.Context()); err != nil {
		t.Fatal(err)
	}
	lineages := []uint32{testBranch}
	c := &Collector{
		Store: s, Sweeper: s, Registry: backUp(t, s), Shards: testShards, Several: true,
		Branches: func() []uint32 { return lineages },
		WAL:      func() []WAL { return []WAL{{ID: archive.ID{SystemID: 1, SegmentSize: 1 << 20}, Branches: lineages}} },
	}
	if _, err := c.Collect(t.Context(), false); err != nil {
		t.Fatal(err)
	}
	if got := left(); !slices.Equal(got, foreign) {
		t.Errorf("left: %q\nwant: %q", got, foreign)
	}
}

func TestDeleteSourceLeavesForeignFiles(t *testing.T) {
	source := SourceRecord{Name: "billing", ID: "0a"}
	s, left := storeWithOldFiles(t, source.Dir(), slices.Concat(foreignFiles, ownGarbage))
	if _, err := DeleteSource(t.Context(), s, source, func(context.Context) error { return nil }); err != nil {
		t.Fatal(err)
	}
	if got := left(); !slices.Equal(got, foreignFiles) {
		t.Errorf("left: %q\nwant: %q", got, foreignFiles)
	}
	if _, err := ReadSourceRoot(t.Context(), store.Below(s, source.Dir())); err != nil {
		t.Errorf("a recovery takes what is left for a damaged backup: %v", err)
	}
}
