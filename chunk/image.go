package chunk

import (
	"context"
	"errors"

	"everpage/chunk/format"
	"everpage/chunk/internal/depths"
	"everpage/chunk/memtable"

	"everpage/redo"
	"everpage/wal/pg"
)

// This file bounds the length of chains. When a page exceeds Options.MaxChain or MaxChainBytes, the flush writes an
// image in place of the delta. The image must equal the result of a read at that LSN. Deltas in memtables are not
// bounded. The code runs in the flusher's goroutines, which hold no lock and never wait for the LayerSource.

// bound chooses the deltas of a page to replace with images, and fills t.swaps. versions is ordered newest first.
func (t *tableWriter) bound(p *format.Prefix, versions []memtable.Version) error {
	t.swaps, t.image, t.made = t.swaps[:0], t.image[:0], -1
	opt := &t.s.opt
	last := len(versions) - 1
	var d depths.Depth
	if oldest := &versions[last]; !isBase(oldest.Value.Kind()) {
		var ok bool
		if d, ok = t.s.depths.Get(p); !ok {
			var err error
			if d, err = t.below(p, oldest.LSN-1); err != nil {
				return err
			}
		}
	}
	for i := last; i >= 0; i-- {
		kind := versions[i].Value.Kind()
		if isBase(kind) {
			d = depths.Depth{}
			if VersionKind(kind) != KindInit {
				continue
			}
		}
		d.Deltas++
		d.Bytes += versions[i].Value.Length()
		if int(d.Deltas) <= opt.MaxChain && int(d.Bytes) <= opt.MaxChainBytes {
			continue
		}
		if VersionKind(kind) == KindInit {
			continue // a chain of one large delta
		}
		if err := t.materialise(p, versions, i); err != nil {
			return err
		}
		// Reset the depth even if the page cannot be reconstructed. It stays unreadable until its next base version,
		// and retrying at each further delta would walk the whole chain every time.
		d = depths.Depth{}
	}
	if t.made >= 0 {
		t.s.cache.Put(t.s.branch(p.Branch()).id, p.PageKey(), versions[t.made].LSN, t.buf)
	}
	t.s.depths.Put(p, d)
	return nil
}

// isBase reports whether a version of this kind is a base version.
func isBase(kind uint8) bool {
	switch VersionKind(kind) {
	case KindImage, KindInit, KindDamaged, KindMissing:
		return true
	}
	return false
}

// below measures the page's chain at lsn.
func (t *tableWriter) below(p *format.Prefix, lsn pg.LSN) (d depths.Depth, err error) {
	r, err := t.s.reader()
	if err != nil {
		return d, err
	}
	defer r.release()
	r.seek(p, lsn)
	for {
		v, ok, err := r.next()
		if err != nil {
			return d, unlessCorrupt(err)
		}
		if !ok || (VersionKind(v.value[0]) != KindInit && isBase(v.value[0])) {
			return d, nil
		}
		d.Deltas++
		d.Bytes += uint32(len(v.value))
		if isBase(v.value[0]) {
			return d, nil
		}
	}
}

// materialise adds an image for version i to t.swaps, unless the page cannot be reconstructed locally.
func (t *tableWriter) materialise(p *format.Prefix, versions []memtable.Version, i int) error {
	if t.buf == nil {
		t.buf = make(pg.Page, pg.BlockSize)
	}
	lsn := versions[i].LSN
	b := t.s.branch(p.Branch())
	r, view, err := t.s.view(context.Background(), b)
	if err != nil {
		return err
	}
	defer r.release()
	view.src = nil // a flush must not wait for remote reads
	ok, err := t.forward(r, &view, b, p.PageKey(), versions, i)
	if err == nil && !ok {
		t.made = -1
		err = r.page(view, b, p.PageKey(), lsn, t.buf)
	} else if err == nil && t.s.opt.testForward != nil {
		t.s.opt.testForward(b, p.PageKey(), lsn, t.buf)
	}
	if err != nil {
		t.made = -1
		var damage *DamagedError
		if errors.As(err, &damage) || errors.Is(err, ErrNotFound) || errors.Is(err, ErrNotHere) {
			return nil
		}
		return unlessCorrupt(err)
	}
	t.made = i
	start := len(t.image)
	t.image = appendSealedImage(t.image, p, lsn, originOf(t.mem.Value(versions[i].Value)), t.buf, true)
	t.swaps = append(t.swaps, swap{i: i, off: start, end: len(t.image)})
	t.s.images.Add(1)
	return nil
}

// appendSealedImage appends the sealed value of a page image.
func appendSealedImage(dst []byte, p *format.Prefix, lsn pg.LSN, origin Origin, page pg.Page, compress bool) []byte {
	var key [format.KeyLen]byte
	start := len(dst)
	dst = format.AppendImage(append(dst, byte(KindImage), origin.Rmgr, origin.Info), page, compress)
	dst = append(dst, make([]byte, format.ValueTail)...)
	format.Seal(p.AppendKey(key[:0], lsn), dst[start:])
	return dst
}

// forward advances t.buf from version t.made to version i by applying the memtable's versions in between. For a hot
// page, that is cheaper than looking up the chain again.
//
// ok is false if only a full read is reliable: the coverage changed while the memtable was active, a second writer may
// have left a gap in it, the fork was truncated or copied, or a version cannot simply be applied to its predecessor.
func (t *tableWriter) forward(r *reader, view *view, b *branchState, key pg.PageKey, versions []memtable.Version, i int) (ok bool, err error) {
	if t.made < 0 || len(t.mem.cover) > 0 || t.mem.resumed {
		return false, nil
	}
	made, lsn := versions[t.made].LSN, versions[i].LSN
	if have, _ := t.s.coverageOf(view.cover, key); !have.Owned || have.From > made || len(view.up) > 0 && made <= view.up[0].at {
		return false, nil
	}
	fork, block := forkOf(key)
	size, ok := b.currentSize(fork, lsn)
	if !ok {
		if size, err = r.sizeAt(b.num, fork, lsn); err != nil {
			return false, err
		}
	}
	if !size.exists || block >= size.blocks || size.lastShrink() > made {
		return false, nil
	}
	redoer := t.s.opt.RedoerOf(b.num)
	ours, direct := redoer.(redo.Redoer)
	for k := t.made - 1; k >= i; k-- {
		t.mem.Prefetch(versions[max(k-prefetchAhead, 0)].Value)
		v := t.mem.Value(versions[k].Value)
		kind := VersionKind(v[0])
		switch kind {
		case KindImage:
			if format.GetImage(t.buf, format.Body(v)) != nil {
				return false, nil
			}
			continue
		case KindInit:
			clear(t.buf)
		case KindDelta, KindOptional, KindZeroed:
			if key.Spc != 0 && t.buf.IsNew() {
				return false, nil
			}
		default:
			return false, nil
		}
		if direct {
			_, err = ours.RedoWith(&t.delta, t.buf, key, versions[k].LSN, kind == KindInit, format.Body(v))
		} else {
			_, err = redoer.Redo(t.buf, key, versions[k].LSN, kind == KindInit, format.Body(v))
		}
		if err != nil {
			return false, nil // the full read classifies the error
		}
	}
	return true, nil
}

// unlessCorrupt suppresses a *CorruptError. A corrupt old version must not block a flush; reads will report it.
func unlessCorrupt(err error) error {
	if _, ok := errors.AsType[*CorruptError](err); ok {
		return nil
	}
	return err
}
