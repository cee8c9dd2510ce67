package chunk

import (
	"cmp"
	"slices"

	"everpage/chunk/format"
	"everpage/wal/pg"
)

// A writer gathers versions before it puts them into a memtable: the store's lock is taken once for many, and what a memtable's table has to be asked for is asked for
// together, so that the processor doesn't wait for memory once a version. A batch that is full is put into the memtable by a goroutine while the next one fills.

// A batch is full with so many versions or bytes. A value longer than maxGathered is not gathered.
const (
	batchVersions = 1024
	batchBytes    = 64 << 10
	maxGathered   = 1 << 10
)

// batch is versions in the order in which they came.
type batch struct {
	puts  []put
	bytes []byte
	err   error // that kept it, or some of it, from the memtable
	done  int   // so many are in the memtable

	touched uint32
}

// put is one version of a batch. Its value lies in the batch's bytes, without its checksum.
type put struct {
	p      format.Prefix
	kind   uint8
	node   uint32 // scratch of touch
	lsn    pg.LSN
	hash   uint64
	off, n uint32
}

func (b *batch) reset() { b.puts, b.bytes, b.err, b.done = b.puts[:0], b.bytes[:0], nil, 0 }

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

// apply puts a batch into the branch's memtable.
func (s *Store) apply(br *branchState, b *batch) error {
	var key [format.KeyLen]byte
	for i := range b.puts {
		b.puts[i].hash = b.puts[i].p.Hash()
	}
	s.mu.Lock()
	defer s.mu.Unlock()
	b.touched ^= s.active.touch(b.puts)
	for ; b.done < len(b.puts); b.done++ {
		v := &b.puts[b.done]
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

// batches is a writer's way to the memtable: while one is filled, a goroutine may put the one before there.
type batches struct {
	filling, spare *batch
	under          *batch // the goroutine's; nil: there is none
	done           chan struct{}
}

func newBatches() batches {
	return batches{filling: &batch{}, spare: &batch{}, done: make(chan struct{}, 1)}
}

// handIfFull puts a full batch into the memtable while the next one is filled.
func (w *Writer) handIfFull() error {
	if len(w.filling.puts) < cmp.Or(w.s.opt.testBatch, batchVersions) && len(w.filling.bytes) < batchBytes {
		return nil
	}
	if err := w.back(); err != nil {
		return err
	}
	b := w.filling
	w.filling, w.spare, w.under = w.spare, nil, b
	go func() {
		b.err = w.s.apply(w.b, b)
		w.done <- struct{}{}
	}()
	return nil
}

// back waits for the batch that is under way.
func (w *Writer) back() error {
	b := w.under
	if b == nil {
		return nil
	}
	<-w.done
	w.under, w.spare = nil, b
	if b.err != nil {
		w.lost(b)
		return w.fail(b.err)
	}
	b.reset()
	return nil
}

// gathered puts all that was gathered into the memtable: what the writer reads of the store has it then, and what it commits.
func (w *Writer) gathered() error {
	if err := w.back(); err != nil {
		return err
	}
	b := w.filling
	if len(b.puts) == 0 {
		return nil
	}
	if err := w.s.apply(w.b, b); err != nil {
		return w.fail(err)
	}
	b.reset()
	return nil
}

// end gives up what is not in the memtable yet.
func (w *Writer) end() {
	_ = w.back() // the writer is closed; if it failed, that was told or is of what was not committed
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
