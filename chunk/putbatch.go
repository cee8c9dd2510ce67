package chunk

import (
	"cmp"
	"slices"
	"sync"

	"everpage/chunk/format"
	"everpage/wal/pg"
)

// A writer gathers versions before it puts them into a memtable: the store's lock is taken once for many, and what a memtable's table has to be asked for is asked for
// together, so that the processor doesn't wait for memory once a version. Each full batch gets a goroutine. These compress images side by side, and
// put their batches into the memtable in order.

// A batch is full with so many versions or bytes. A value longer than maxGathered is not gathered.
const (
	batchVersions = 2048
	batchBytes    = 256 << 10
	maxGathered   = pg.BlockSize
)

// maxBatches is how many full batches may be under way.
const maxBatches = 4

// batch is versions in the order in which they came.
type batch struct {
	puts  []put
	bytes []byte
	err   error // that kept it, or some of it, from the memtable
	saved int   // bytes by which images are shorter than their pages

	running sync.WaitGroup
	touched uint32
}

// put is one version of a batch. Its value lies in the batch's bytes, without its checksum. An image's content is the page itself until prepare has run.
type put struct {
	p      format.Prefix
	kind   uint8
	node   uint32 // scratch of touch
	lsn    pg.LSN
	hash   uint64
	off, n uint32
}

func (b *batch) reset() { b.puts, b.bytes, b.err, b.saved = b.puts[:0], b.bytes[:0], nil, 0 }

// add makes room for a version with n bytes of content. It returns the batch's copy of the prefix, too.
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

// prepare does what needs neither a lock nor an order: it hashes prefixes and encodes images.
func (b *batch) prepare(compress bool) {
	for i := range b.puts {
		u := &b.puts[i]
		u.hash = u.p.Hash()
		if VersionKind(u.kind) != KindImage || u.p.IsMetadata() {
			continue
		}
		v, off := b.bytes[u.off:u.off+u.n], len(b.bytes)
		b.bytes = format.AppendImage(append(b.bytes, v[:format.ValueHead]...), v[format.ValueHead:], compress)
		u.off, u.n = uint32(off), uint32(len(b.bytes)-off)
		b.saved += len(v) - int(u.n)
	}
}

// apply puts a prepared batch into the branch's memtable.
func (s *Store) apply(br *branchState, b *batch) error {
	var key [format.KeyLen]byte
	s.mu.Lock()
	defer s.mu.Unlock()
	b.touched ^= s.active.touch(b.puts)
	s.active.saved += int64(b.saved)
	for i := range b.puts {
		v := &b.puts[i]
		mem, err := s.room(br, v.lsn)
		if err != nil {
			return err
		}
		dst, ref := mem.Alloc(int(v.n) + format.ValueTail)
		format.SealCopy(v.p.AppendKey(key[:0], v.lsn), dst, b.bytes[v.off:v.off+v.n])
		mem.Push(&v.p, v.hash, v.kind, v.lsn, ref)
	}
	return nil
}

// touch asks for the memory that these versions' objects are found by.
func (r *flushable) touch(puts []put) (x uint32) {
	for i := range puts {
		puts[i].node = r.First(&puts[i].p, puts[i].hash)
	}
	for i := range puts {
		if n := puts[i].node; n != 0 {
			x ^= r.After(&puts[i].p, n)
		}
	}
	return x
}

// batches is a writer's way to the memtable.
type batches struct {
	filling *batch
	under   []*batch // each has a goroutine; oldest first
	spare   []*batch
	turn    chan error // gets the outcome of the batch that was handed over last
}

// handIfFull hands a full batch to a goroutine.
func (w *Writer) handIfFull() error {
	if len(w.filling.puts) < cmp.Or(w.s.opt.testBatch, batchVersions) && len(w.filling.bytes) < batchBytes {
		return nil
	}
	if err := w.back(maxBatches - 1); err != nil {
		return err
	}
	b, before, turn := w.filling, w.turn, make(chan error, 1)
	w.under, w.turn = append(w.under, b), turn
	if n := len(w.spare) - 1; n >= 0 {
		w.filling, w.spare = w.spare[n], w.spare[:n]
	} else {
		w.filling = &batch{}
	}
	b.running.Go(func() {
		b.prepare(w.s.compress.Load())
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

// back waits until at most so many batches are under way. After a failure none is.
func (w *Writer) back(most int) (err error) {
	for len(w.under) > most {
		b := w.under[0]
		b.running.Wait()
		if b.err != nil {
			w.lost(b)
			err, most = w.fail(b.err), 0
		}
		b.reset()
		w.under, w.spare = slices.Delete(w.under, 0, 1), append(w.spare, b)
	}
	return err
}

// gathered puts all that was gathered into the memtable: what the writer reads of the store has it then, and what it commits.
func (w *Writer) gathered() error {
	if w.err != nil {
		return w.err
	}
	b := w.filling
	b.prepare(w.s.compress.Load())
	if err := w.back(0); err != nil || len(b.puts) == 0 {
		return err
	}
	if err := w.s.apply(w.b, b); err != nil {
		return w.fail(err)
	}
	b.reset()
	return nil
}

// end gives up what is not in the memtable yet.
func (w *Writer) end() {
	_ = w.back(0) // the writer is closed; if it failed, that was told or is of what was not committed
	w.lost(w.filling)
}

// lost makes the size cache forget what a batch says of sizes: it must not know what the store does not.
func (w *Writer) lost(b *batch) {
	w.b.mu.Lock()
	defer w.b.mu.Unlock()
	for i := range b.puts {
		w.forget(&b.puts[i].p)
	}
}
