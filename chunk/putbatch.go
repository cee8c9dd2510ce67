package chunk

import (
	"slices"
	"sync"

	"everpage/chunk/format"
	"everpage/wal/pg"
)

// A writer gathers versions before it puts them into a memtable: the store's lock is taken once for many, and what a memtable's table has to be asked for is asked for
// together, so that the processor doesn't wait for memory once a version. Each full batch gets a goroutine. These compress images side by side, and
// put their batches into the memtable in order.

// A batch is full with so many versions or bytes.
const (
	batchVersions = 2048
	batchBytes    = 256 << 10
)

// touchAtOnce is for how many versions the memtable's memory is loaded together.
const touchAtOnce = 128

// maxBatches is how many full batches may be under way.
const maxBatches = 4

// batch is versions in the order in which they came.
type batch struct {
	puts   []put
	bytes  []byte
	hashes []uint64 // of the prefixes, once prepare has run
	err    error    // that kept it, or some of it, from the memtable
	saved  int      // bytes by which images are shorter than their pages

	running sync.WaitGroup
}

// put is one version of a batch. Its value lies in the batch's bytes, without its checksum. An image's content is the page itself until prepare has run.
type put struct {
	p      format.Prefix
	kind   uint8
	lsn    pg.LSN
	off, n uint32
}

// spareBatches are empty. A writer has no batch between a commit and its next version, so an idle one holds no memory.
var spareBatches = sync.Pool{New: func() any { return &batch{} }}

// recycle ends the use of a batch.
func (b *batch) recycle() {
	b.puts, b.bytes, b.err, b.saved = b.puts[:0], b.bytes[:0], nil, 0
	if cap(b.bytes) > 8*batchBytes { // it has grown for a giant value
		b.bytes = nil
	}
	spareBatches.Put(b)
}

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
	b.hashes = slices.Grow(b.hashes[:0], len(b.puts))[:len(b.puts)]
	for i := range b.puts {
		u := &b.puts[i]
		b.hashes[i] = u.p.Hash()
		if u.n != format.ValueHead+pg.BlockSize || VersionKind(u.kind) != KindImage || u.p.IsMetadata() {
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

// batches is a writer's way to the memtable.
type batches struct {
	full    int        // versions in a full batch
	filling *batch     // nil if there is no version in it
	under   []*batch   // each has a goroutine; oldest first
	turn    chan error // gets the outcome of the batch that was handed over last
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
	if err := w.back(maxBatches - 1); err != nil {
		return err
	}
	b, before, turn := w.filling, w.turn, make(chan error, 1)
	w.filling, w.under, w.turn = nil, append(w.under, b), turn
	b.running.Go(func() {
		b.prepare(w.s.upgraded.Load())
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
		b.recycle()
		w.under = slices.Delete(w.under, 0, 1)
	}
	return err
}

// gathered puts all that was gathered into the memtable: what the writer reads of the store has it then, and what it commits.
func (w *Writer) gathered() error {
	if w.err != nil {
		return w.err
	}
	b := w.filling
	if b == nil {
		return w.back(0)
	}
	b.prepare(w.s.upgraded.Load())
	if err := w.back(0); err != nil {
		return err
	}
	if err := w.s.apply(w.b, b); err != nil {
		return w.fail(err)
	}
	w.filling = nil
	b.recycle()
	return nil
}

// end gives up what is not in the memtable yet.
func (w *Writer) end() {
	_ = w.back(0) // the writer is closed; if it failed, that was told or is of what was not committed
	if w.filling != nil {
		w.lost(w.filling)
	}
}

// lost makes the size cache forget what a batch says of sizes: it must not know what the store does not.
func (w *Writer) lost(b *batch) {
	w.b.mu.Lock()
	defer w.b.mu.Unlock()
	for i := range b.puts {
		w.forget(&b.puts[i].p)
	}
}
