package chunk

import (
	"bytes"
	"errors"
	"math/rand/v2"
	"strings"
	"sync/atomic"
	"testing"

	"github.com/cockroachdb/pebble/v2/vfs"

	"everpage/chunk/format"
	"everpage/chunk/internal/compactions"
	"everpage/wal/pg"
)

// rotten is a store with one corrupt block, in the middle of the pages of one shard.
type rotten struct {
	t    *testing.T
	s    *Store
	w    *Writer
	rng  *rand.ChaCha8
	lsn  pg.LSN
	key  pg.PageKey // of the page in the corrupt block
	disk *watchedByte
}

// watchedByte counts the reads of one byte of one file.
type watchedByte struct {
	vfs.FS
	path   string
	offset int64
	reads  atomic.Int32
}

type watchedFile struct {
	vfs.File
	fs *watchedByte
}

func (fs *watchedByte) Open(name string, opts ...vfs.OpenOption) (vfs.File, error) {
	f, err := fs.FS.Open(name, opts...)
	if err != nil || name != fs.path {
		return f, err
	}
	return watchedFile{f, fs}, nil
}

func (f watchedFile) ReadAt(p []byte, offset int64) (int, error) {
	if offset <= f.fs.offset && f.fs.offset < offset+int64(len(p)) {
		f.fs.reads.Add(1)
	}
	return f.File.ReadAt(p, offset)
}

// put commits an image of each page and returns the last one. Images are random, so tables hold them verbatim.
func (r *rotten) put(keys ...pg.PageKey) (page pg.Page) {
	r.t.Helper()
	for _, key := range keys {
		page = make(pg.Page, pg.BlockSize)
		_, _ = r.rng.Read(page[4096:6144])
		r.lsn += 8
		if err := r.w.Image(key, r.lsn, Origin{}, page); err != nil {
			r.t.Fatal(err)
		}
	}
	if err := r.w.Commit(Progress{Start: 8, Consistent: 8, Readable: r.lsn, Resume: r.lsn}); err != nil {
		r.t.Fatal(err)
	}
	return page
}

func newRotten(t *testing.T) *rotten {
	fs := vfs.NewMem()
	opt := testOptions(fs)
	opt.MemtableBytes, opt.testBlockSize = 8<<20, 1<<10
	r := &rotten{t: t, rng: rand.NewChaCha8([32]byte{}), lsn: 8, key: testPage(5, 24), disk: &watchedByte{FS: fs}}
	r.s, r.w = openWriter(t, opt)
	var marker []byte
	for block := range uint32(64) {
		if page := r.put(testPage(5, block)); block == r.key.Block {
			marker = page[5000:5032]
		}
	}
	// With coverage, the table ends after the last key of later tables, and so encloses them.
	r.s.mu.Lock()
	r.s.branch(testBranch).coverDirty[format.CoverKey{Rest: true}] = true
	r.s.mu.Unlock()
	r.w.Close()
	if err := r.s.Close(); err != nil {
		t.Fatal(err)
	}
	files := map[string][]byte{}
	copyFS(t, fs, "store", vfs.NewMem(), files)
	for path, b := range files {
		if i := bytes.Index(b, marker); i >= 0 && strings.HasSuffix(path, ".sst") {
			b[i] ^= 1
			putFile(t, fs, path, b)
			r.disk.path, r.disk.offset = path, int64(i)
		}
	}
	if r.disk.path == "" {
		t.Fatal("no table holds the page")
	}
	opt.FS = r.disk
	r.s, r.w = openWriter(t, opt)
	return r
}

// repair removes the corrupt shard as a node does, without any read having asked for the corrupt page.
func (r *rotten) repair() {
	t := r.t
	t.Helper()
	if err := r.s.Locate(t.Context()); err != nil {
		t.Fatal(err)
	}
	shard := r.s.Shard(r.key)
	spans, err := r.s.CorruptShards(testBranch)
	if err != nil || len(spans) != 1 || spans[0] != (ShardSpan{shard, shard}) {
		t.Fatalf("corrupt shards are %v, error %v; want shard %d", spans, err, shard)
	}
	durable, _ := r.s.Durable(testBranch)
	if err := r.s.EvictShards(t.Context(), testBranch, shard, []pg.LSN{durable.Resume}); err != nil {
		t.Fatal(err)
	}
	check(t, r.s, nil)
	// Each read of it costs Pebble a search for the flipped bit.
	if n := r.disk.reads.Load(); n != 1 {
		t.Errorf("the corrupt block was read %d times, want once", n)
	}
}

// A compaction that meets a corrupt block pauses, holds up no writer, and leads to the repair.
func TestRepairWhileCompactionsFail(t *testing.T) {
	r := newRotten(t)
	for range maxSublevels + 5 {
		r.put(testPage(5, 0), testPage(5, 16), testPage(5, 32), testPage(5, 48))
		if err := r.s.Flush(); err != nil {
			t.Fatal(err)
		}
	}
	for !r.s.suspect.Load() {
		<-r.s.compacted
	}
	for range compactions.MaxPause / compactions.Pause { // the longest pause, however slowly this test runs
		r.s.compactions.Ended(errToy)
	}
	if ok, _ := r.s.compactions.TrySchedule(); ok {
		t.Fatal("a compaction may start right after failures")
	}
	r.repair()
}

// Pebble reads an older table where a new one begins. A corrupt block there must not prevent flushes, which the repair needs.
func TestRepairWhenIngestMeetsTheCorruptBlock(t *testing.T) {
	r := newRotten(t)
	r.put(r.key)
	_ = r.s.Flush() // the first attempt fails
	if err := r.s.Flush(); err != nil {
		t.Fatal(err)
	}
	r.repair()
	want := r.put(r.key)
	got := make(pg.Page, pg.BlockSize)
	if err := errors.Join(r.s.Flush(), r.s.Page(t.Context(), testBranch, r.key, r.lsn, got)); err != nil || !bytes.Equal(got[4096:], want[4096:]) {
		t.Errorf("the page differs after the repair, error %v", err)
	}
}

// A scan that ends at a corrupt block says nothing about the records beyond it.
func TestCheckReportsOnlyTheCorruptBlock(t *testing.T) {
	r := newRotten(t)
	var found []Violation
	if _, err := r.s.Check(t.Context(), func(v Violation) { found = append(found, v) }); err != nil {
		t.Fatal(err)
	}
	for _, v := range found {
		if !strings.Contains(v.Text, "checksum mismatch") {
			t.Errorf("%+v", v)
		}
	}
	if len(found) == 0 {
		t.Error("the corrupt block is not reported")
	}
}
