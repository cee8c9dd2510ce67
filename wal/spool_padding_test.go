package wal_test

import (
	"bytes"
	"context"
	"path/filepath"
	"sync/atomic"
	"testing"
	"testing/synctest"

	"github.com/cockroachdb/pebble/v2/vfs"

	"everpage/deploy/test/randtest"
	"everpage/wal"
	"everpage/wal/pg"
	"everpage/wal/waltest"
)

// commit adds a record to the WAL, and makes it durable in the spool.
func commit(t *testing.T, s *wal.Spool, w *writer, size int) {
	t.Helper()
	w.filler(size)
	appendAll(t, s, w, w.End(), steps(128<<10))
	if durable := mustSync(t, s); durable != w.End() {
		t.Fatalf("durable up to %s of %s", durable, w.End())
	}
}

// fileEnd returns the LSN at which the spool's last file ends.
func fileEnd(t *testing.T, s *wal.Spool, opts wal.SpoolOptions) pg.LSN {
	t.Helper()
	segment := wal.Segment{Timeline: 1, Number: opts.SegmentSize.Number(s.Written() - 1)}
	info, err := opts.FS.Stat(filepath.Join(opts.Dir, segment.Name(opts.SegmentSize)))
	if err != nil {
		t.Fatal(err)
	}
	return opts.SegmentSize.Start(segment.Number) + pg.LSN(info.Size())
}

func TestSpoolPadsOnlyForSmallCommits(t *testing.T) {
	w := newWriter(waltest.Options{})
	var free atomic.Int64
	free.Store(1 << 30)
	opts := spoolOptions(w, shortFS{vfs.NewMem(), &free})
	s := openSpool(t, opts)
	fileEnds := map[pg.LSN]bool{}
	for range 1000 {
		commit(t, s, w, 2500)
		fileEnds[fileEnd(t, s, opts)] = true
	}
	if len(fileEnds) > 30 {
		t.Errorf("%d of 1000 small commits changed the size of a file", len(fileEnds))
	}
	start, freeAtStart := w.End(), free.Load()
	for range 100 {
		commit(t, s, w, 60_000)
	}
	if extra := freeAtStart - free.Load() - int64(w.End()-start); extra > 256<<10 {
		t.Errorf("a bulk load wrote %d bytes more than its WAL", extra)
	}
	for range 300 { // room for the WAL, but for only part of the padding
		free.Store(3000)
		commit(t, s, w, 2500)
	}
	holds(t, s, w)
}

// A power loss keeps any of the unsynced blocks, so WAL and padding may alternate after the last commit.
func TestPaddedSpoolSurvivesCrashes(t *testing.T) {
	rnd := randtest.New(t)
	w := newWriter(waltest.Options{})
	fs := vfs.NewCrashableMem()
	opts := spoolOptions(w, fs)
	s := openSpool(t, opts)
	for range 20 {
		for range 1 + rnd.IntN(30) {
			commit(t, s, w, 1000+rnd.IntN(5000))
		}
		opts.AtLeast = s.Durable()
		for range rnd.IntN(20) {
			w.filler(1000 + rnd.IntN(9000))
		}
		appendAll(t, s, w, w.End()-pg.LSN(rnd.IntN(500)), steps(3000))
		fs = fs.CrashClone(vfs.CrashCloneCfg{UnsyncedDataPercent: rnd.IntN(101), RNG: rnd})
		s.Close()
		opts.FS = fs
		s = openSpool(t, opts)
		if s.Written() != w.lastEnd(s.Written()) {
			t.Fatalf("spool reopened at %s, which is no record's end", s.Written())
		}
		holds(t, s, w)
	}
}

func TestPaddingDoesNotPassForWAL(t *testing.T) {
	w := newWriter(waltest.Options{})
	opts := spoolOptions(w, vfs.Default)
	opts.Dir = t.TempDir()
	s := openSpool(t, opts)
	filesEndAt := func(when string, want pg.LSN) {
		t.Helper()
		dir, err := wal.OpenSpoolDir(opts.Dir, opts.SegmentSize, opts.History)
		if err != nil {
			t.Fatal(err)
		}
		defer dir.Close()
		got := make([]byte, 4<<20)
		length := 0
		for err == nil {
			var n int
			n, err = dir.ReadWAL(got[length:], w.Base()+pg.LSN(length))
			length += n
		}
		if !wal.IsEnd(err) || !bytes.Equal(got[:length], w.Bytes()[:want-w.Base()]) {
			t.Fatalf("%s: read up to %s, want %s: %v", when, w.Base()+pg.LSN(length), want, err)
		}
	}
	smallCommits := func() {
		t.Helper()
		commit(t, s, w, 850_000) // the padding then reaches the end of the segment
		for range 20 {
			commit(t, s, w, 1000)
		}
		if fileEnd(t, s, opts) == w.End() {
			t.Fatal("the file has no padding")
		}
	}
	smallCommits()
	filesEndAt("after small commits", w.End())

	w.filler(200_000)
	appendAll(t, s, w, w.End()-16, steps(1<<20))
	filesEndAt("in a record from the previous segment", w.End()-16)
	appendAll(t, s, w, w.End(), steps(1<<20))
	filesEndAt("after that record", w.End())
	commit(t, s, w, 1000)

	smallCommits()
	beforeSwitch := w.End()
	w.Switch()
	appendAll(t, s, w, beforeSwitch+2*pg.BlockSize, steps(1<<20))
	filesEndAt("in the zeros of a switch", beforeSwitch)
	s.Close()
	s = openSpool(t, opts)
	if s.Durable() != beforeSwitch {
		t.Fatalf("reopened at %s, want %s", s.Durable(), beforeSwitch)
	}
	appendAll(t, s, w, w.End(), steps(1<<20))
	filesEndAt("after the switch", w.End())
}

// countingContext counts how often somebody begins to wait for it.
type countingContext struct {
	context.Context
	waits atomic.Int64
}

func (c *countingContext) Done() <-chan struct{} {
	c.waits.Add(1)
	return c.Context.Done()
}

func TestSpoolWakesOnlyWaitersThatAreDue(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		w := newWriter(waltest.Options{})
		s := openSpool(t, spoolOptions(w, vfs.NewMem()))
		ctx := &countingContext{Context: t.Context()}
		at := w.Base() + 20_000
		done := make(chan error, 1)
		go func() { done <- s.WaitDurable(ctx, at) }()
		for s.Durable() <= at {
			synctest.Wait()
			if len(done) > 0 {
				t.Fatalf("the wait ended at %s", s.Durable())
			}
			commit(t, s, w, 1000)
		}
		if err := <-done; err != nil || ctx.waits.Load() != 1 {
			t.Fatalf("woken %d times, error %v", ctx.waits.Load(), err)
		}
	})
}
