package chunk

import (
	"cmp"
	"context"
	"errors"
	"slices"

	"everpage/chunk/format"
	"everpage/chunk/internal/depths"
	"everpage/chunk/memtable"

	"everpage/redo"
	"everpage/wal/pg"
)

// Chains are bounded: where more than MaxChain deltas or MaxChainBytes lie over a page's last image, the table that is being written bears an image
// in place of the delta at that LSN, made by the same read that would have made it later. So no read applies more than that many deltas,
// those of the memtables apart.

// bound finds out which of an object's deltas are to be images, and makes these. versions are a page's, newest first.
func (t *tableWriter) bound(p *format.Prefix, versions []memtable.Version) error {
	t.swaps, t.image, t.made = t.swaps[:0], t.image[:0], -1
	opt := &t.s.opt
	last := len(versions) - 1
	var d depths.Depth
	if oldest := &versions[last]; !starts(oldest.Value.Kind()) {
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
		if starts(kind) {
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
			continue // one long delta alone
		}
		if err := t.materialise(p, versions, i); err != nil {
			return err
		}
		// Also where the page can't be made: reads will say why until something starts it anew, and to try with every further delta would walk
		// down all of them each time.
		d = depths.Depth{}
	}
	if t.made >= 0 {
		t.s.cache.Put(t.s.branch(p.Branch()).id, p.PageKey(), versions[t.made].LSN, t.buf)
	}
	t.s.depths.Put(p, d)
	return nil
}

// starts tells whether a walk down the versions of a page ends at one of this kind.
func starts(kind uint8) bool {
	switch VersionKind(kind) {
	case KindImage, KindInit, KindDamaged, KindMissing:
		return true
	}
	return false
}

// below counts what lies over the last image at or below lsn.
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
		if !ok || VersionKind(v.value[0]) != KindInit && starts(v.value[0]) {
			return d, nil
		}
		d.Deltas++
		d.Bytes += uint32(len(v.value))
		if starts(v.value[0]) {
			return d, nil
		}
	}
}

// materialise makes the image of version i, or nothing where the page can't be made.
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
	view.src = nil // the writer of tables waits for nobody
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
	t.image = appendSealedImage(t.image, p, lsn, originOf(t.mem.Value(versions[i].Value)), t.buf, t.s.upgraded.Load())
	t.swaps = append(t.swaps, swap{i: i, off: start, end: len(t.image)})
	t.s.images.Add(1)
	return nil
}

// appendSealedImage appends the value of a version that is a whole page.
func appendSealedImage(dst []byte, p *format.Prefix, lsn pg.LSN, origin Origin, page pg.Page, compress bool) []byte {
	var key [format.KeyLen]byte
	start := len(dst)
	dst = format.AppendImage(append(dst, byte(KindImage), origin.Rmgr, origin.Info), page, compress)
	dst = append(dst, make([]byte, format.ValueTail)...)
	format.Seal(p.AppendKey(key[:0], lsn), dst[start:])
	return dst
}

// forward makes the page of version i from that of version made, which is at hand, and the memtable's versions in between, as a read would: for a page that
// changes often the walk down its versions costs more than their redo. ok is false where only a read can tell what lies between: where coverage has
// changed while the memtable was filled, where a second writer went on in it, perhaps beyond where the first one ended, where the fork was cut off or copied, where
// a version is none that always makes a page of the one before.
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
			return false, nil // the read will say why
		}
	}
	return true, nil
}

// unlessCorrupt leaves out what reads will report: a corrupt version below must not keep new ones from being stored.
func unlessCorrupt(err error) error {
	var corrupt *CorruptError
	if errors.As(err, &corrupt) {
		return nil
	}
	return err
}

func sortProgress(ps []branchProgress) {
	slices.SortFunc(ps, func(x, y branchProgress) int { return cmp.Compare(x.b.num, y.b.num) })
}
