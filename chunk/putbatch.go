package chunk

import (
	"slices"
	"sync"

	"everpage/chunk/format"
	"everpage/wal/pg"
)

// This file batches a writer's versions, so that Store.mu is taken once for many and the cache misses of memtable
// lookups overlap. Each full batch gets a goroutine. These compress images concurrently, but insert their batches in
// WAL order, and none is inserted after one has failed.

// A batch is full when it reaches either limit.
const (
	batchVersions = 2048
	batchBytes    = 256 << 10
)

// touchAtOnce is the number of versions whose memtable nodes are prefetched together.
const touchAtOnce = 128

// maxBatches limits the batches in flight.
const maxBatches = 4

// batch is a sequence of versions in WAL order.
type batch struct {
	puts   []put
	bytes  []byte
	hashes []uint64 // of the prefixes, once prepare has run
	err    error    // why the batch was not fully inserted
	saved  int      // bytes saved by encoding its images

	running sync.WaitGroup
}

// put is one version of a batch. Its value is in batch.bytes, without a checksum. An image is a raw page until prepare
// encodes it.
type put struct {
	p      format.Prefix
	kind   uint8
	lsn    pg.LSN
	off, n uint32
}

// spareBatches pools empty batches. A writer returns its batches at each commit, so an idle one holds no memory.
var spareBatches = sync.Pool{New: func() any { return &batch{} }}

// recycle returns the batch to the pool.
func (b *batch) recycle() {
	b.puts, b.bytes, b.err, b.saved = b.puts[:0], b.bytes[:0], nil, 0
	if cap(b.bytes) > 8*batchBytes { // do not retain the buffer of an oversized value
		b.bytes = nil
	}
	spareBatches.Put(b)
}

// add appends a version. It returns the batch's copy of the prefix and n bytes for the content.
func (b *batch) add(p *format.Prefix, kind uint8, origin Origin, lsn pg.LSN, n int) (*format.Prefix, []byte) {
	n += format.ValueHead
	off := len(b.bytes)
	if off+n > cap(b.bytes) {
		b.bytes = append(make([]byte, 0, max(2*cap(b.bytes), off+n, 4<<10)), b.bytes...)
	}
	b.bytes = b.bytes[:off+n]
	b.puts = slices.Grow(b.puts, 1)[:len(b.puts)+1]
	u, v := &b.puts[len(b.puts)-1], b.bytes[off:]
	u.p, u.kind, u.lsn, u.off, u.n = *p, kind, lsn, uint32(off), uint32(n)
	v[0], v[1], v[2] = kind, origin.Rmgr, origin.Info
	return &u.p, v[format.ValueHead:]
}

// prepare hashes prefixes and encodes images. It needs no lock, and batches may be prepared in any order.
func (b *batch) prepare() {
	b.hashes = slices.Grow(b.hashes[:0], len(b.puts))[:len(b.puts)]
	for i := range b.puts {
		u := &b.puts[i]
		b.hashes[i] = u.p.Hash()
		if u.n != format.ValueHead+pg.BlockSize || VersionKind(u.kind) != KindImage || u.p.IsMetadata() {
			continue
		}
		v, off := b.bytes[u.off:u.off+u.n], len(b.bytes)
		b.bytes = format.AppendImage(append(b.bytes, v[:format.ValueHead]...), v[format.ValueHead:], true)
		u.off, u.n = uint32(off), uint32(len(b.bytes)-off)
		b.saved += len(v) - int(u.n)
	}
}

// apply inserts a prepared batch into the memtable. It takes s.mu and may wait for a flush.
func (s *Store) apply(br *branchState, b *batch) error {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.active.saved += int64(b.saved)
	for i := range b.puts {
		if i%touchAtOnce == 0 {
			s.active.Touch(b.hashes[i:min(i+touchAtOnce, len(b.hashes))])
		}
		v := &b.puts[i]
		mem, err := s.room(br, v.lsn)
		if err != nil {
			return err
		}
		mem.Push(&v.p, b.hashes[i], v.lsn, b.bytes[v.off:v.off+v.n])
	}
	s.share.Count(&s.active.Table)
	return nil
}

// batches is a writer's pipeline of batches. Only the writer's goroutine accesses it.
type batches struct {
	full     int        // versions in a full batch
	filling  *batch     // nil if no version is pending
	inFlight []*batch   // in flight, oldest first
	turn     chan error // receives the result of the newest batch in flight
}

// batch returns the batch that takes the next version.
func (w *batches) batch() *batch {
	if w.filling == nil {
		w.filling = spareBatches.Get().(*batch)
	}
	return w.filling
}

// handIfFull hands a full batch to a goroutine.
func (w *Writer) handIfFull() error {
	if len(w.filling.puts) < w.full && len(w.filling.bytes) < batchBytes {
		return nil
	}
	return hand(w)
}

func hand(w *Writer) error {
	if err := w.awaitBatches(maxBatches - 1); err != nil {
		return err
	}
	b, before, turn := w.filling, w.turn, make(chan error, 1)
	w.filling, w.inFlight, w.turn = nil, append(w.inFlight, b), turn
	b.running.Go(func() {
		b.prepare()
		if before != nil {
			b.err = <-before // nothing may follow a batch that has failed
		}
		if b.err == nil {
			b.err = w.s.apply(w.b, b)
		}
		turn <- b.err
	})
	return nil
}

// awaitBatches waits until no more than most batches are in flight. After a failure it waits for all of them.
func (w *Writer) awaitBatches(most int) (err error) {
	for len(w.inFlight) > most {
		b := w.inFlight[0]
		b.running.Wait()
		if b.err != nil {
			w.forgetSizes(b)
			err, most = w.fail(b.err), 0
		}
		b.recycle()
		w.inFlight = slices.Delete(w.inFlight, 0, 1)
	}
	return err
}

// gathered inserts all batched versions into the memtable. It must precede a commit, and the writer's own reads.
func (w *Writer) gathered() error {
	if w.err != nil {
		return w.err
	}
	b := w.filling
	if b == nil {
		return w.awaitBatches(0)
	}
	b.prepare()
	if err := w.awaitBatches(0); err != nil {
		return err
	}
	if err := w.s.apply(w.b, b); err != nil {
		return w.fail(err)
	}
	w.filling = nil
	b.recycle()
	return nil
}

// end waits for the batches in flight and discards the unfinished one.
func (w *Writer) end() {
	_ = w.awaitBatches(0) // an error was already returned, or concerns uncommitted data
	if w.filling != nil {
		w.forgetSizes(w.filling)
	}
}

// forgetSizes removes the sizes in a discarded batch from the size cache, which must not be ahead of the store.
func (w *Writer) forgetSizes(b *batch) {
	w.b.mu.Lock()
	defer w.b.mu.Unlock()
	for i := range b.puts {
		w.forget(&b.puts[i].p)
	}
}
