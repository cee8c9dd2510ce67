package chunk

import (
	"io"
	"testing"

	"github.com/cockroachdb/pebble/v2/vfs"

	"everpage/wal/pg"
)

// The export of a shard without changes must not search the tables of the following shards for one.
func TestExportStaysInItsShard(t *testing.T) {
	s, w := openWriter(t, testOptions(vfs.NewMem()))
	const tables = 40
	for db, written := uint32(1), 0; written < tables; db++ {
		key := testPage(db, 0)
		if s.Shard(key) == 0 {
			continue
		}
		written++
		if err := ingestPage(s, key, 10); err != nil {
			t.Fatal(err)
		}
	}
	if err := w.Commit(Progress{Start: 10, Consistent: 10, Readable: 30, Resume: 30}); err != nil {
		t.Fatal(err)
	}
	if err := s.Flush(); err != nil {
		t.Fatal(err)
	}
	lookups := func() int64 {
		m := database(s).Metrics().FileCache
		return m.Hits + m.Misses
	}
	before := lookups()
	const exports = 10 // Pebble's background work also looks up each table once
	for range exports {
		if _, err := s.ExportLayer(t.Context(), LayerSpec{Branch: testBranch, Shard: 0, Delta: true, From: 20}, io.Discard); err != nil {
			t.Fatal(err)
		}
	}
	if each := (lookups() - before) / exports; each > tables/2 {
		t.Errorf("an export of an empty shard looked at %d tables", each)
	}
}

// ingestPage adds a table that holds only an image of one page.
func ingestPage(s *Store, key pg.PageKey, lsn pg.LSN) error {
	const path = "page.sst"
	f, err := s.fs.Create(path, vfs.WriteCategoryUnspecified)
	if err != nil {
		return err
	}
	table := newTable(s, &tableFile{f: f})
	p := s.pagePrefix(testBranch, key)
	if err := table.Set(p.AppendKey(nil, lsn), appendSealedImage(nil, &p, lsn, Origin{}, make(pg.Page, pg.BlockSize), true)); err != nil {
		return err
	}
	if err := table.Close(); err != nil {
		return err
	}
	s.tables.Lock()
	defer s.tables.Unlock()
	return s.ingest(path)
}
