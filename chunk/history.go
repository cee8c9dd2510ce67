package chunk

import (
	"context"
	"fmt"
	"math"
	"slices"

	"everpage/chunk/format"

	"everpage/redo"
	"everpage/wal/pg"
)

// This file lists the versions of a page. It uses local versions only as far as they have no gaps, and the LayerSource
// below that. It works on a view and holds no lock.

// Version is one entry of a page's history.
type Version struct {
	LSN    pg.LSN
	Kind   VersionKind
	Origin Origin // the record that made it
	Bytes  int    // length of the stored content, before block compression
	Reason string // set for KindDamaged and KindMissing
	// XID is that of the record, possibly a subtransaction. It is 0 if the record has none, and for images.
	XID pg.TransactionID
}

// VersionKind is the type of a page version.
type VersionKind uint8

// The kinds of version. The numbers are part of the store's format.
const (
	KindImage    VersionKind = 1 // the whole page
	KindDelta    VersionKind = 2 // a delta to the previous version
	KindInit     VersionKind = 3 // a delta that starts from zeros
	KindOptional VersionKind = 4 // a delta that is a no-op on a missing page
	KindZeroed   VersionKind = 5 // a delta that treats a missing page as zeros
	KindDamaged  VersionKind = 6 // content unknown
	KindMissing  VersionKind = 7 // an invalid-page reference: a delta for a page that did not exist
)

// String returns the name of the kind, as shown in a page's history.
func (k VersionKind) String() string {
	switch k {
	case KindImage:
		return "image"
	case KindDelta, KindOptional, KindZeroed:
		return "delta"
	case KindInit:
		return "init"
	case KindDamaged:
		return "damaged"
	case KindMissing:
		return "missing"
	}
	return fmt.Sprintf("kind%d", uint8(k))
}

// History is HistoryAt at the newest readable LSN.
func (s *Store) History(ctx context.Context, branch uint32, key pg.PageKey, fn func(v Version) error) error {
	return s.HistoryAt(ctx, branch, key, math.MaxUint64, fn)
}

// HistoryAt calls fn for each retained version of a page at or below an LSN, newest first. That includes versions from
// the base backup and those that a truncation cut off (see Sizes), but not those of a database that the page was copied
// from. Versions that are not local come from the LayerSource. Unless an error is returned, none is missing.
func (s *Store) HistoryAt(ctx context.Context, branch uint32, key pg.PageKey, at pg.LSN, fn func(v Version) error) error {
	hi, err := s.readable(branch)
	if err != nil {
		return err
	}
	r, view, err := s.view(ctx, s.branch(branch))
	if err != nil {
		return err
	}
	defer r.release()
	h := &historyWalk{r: r, view: view, key: key, fn: fn, oldest: s.Oldest(branch), last: math.MaxUint64}
	for _, line := range append([]ancestor{{b: s.branch(branch), at: hi, cover: view.cover}}, view.up...) {
		if line.pinned { // the history of an unsharded lineage starts at its fork
			break
		}
		if err := h.walk(line.b.num, line.cover, min(at, line.at)); err != nil {
			return err
		}
	}
	return nil
}

// historyWalk is one call of Store.HistoryAt.
type historyWalk struct {
	r      *reader
	view   view
	key    pg.PageKey
	fn     func(Version) error
	oldest pg.LSN // oldest readable LSN
	last   pg.LSN // of the version that was listed last
	delta  redo.Delta
}

// walk lists the versions that one lineage of the ancestry has at or below hi.
func (h *historyWalk) walk(branch uint32, cover *cover, hi pg.LSN) error {
	r, fork := h.r, h.r.ancestry[branch].at
	if hi <= fork {
		return nil
	}
	have, shard := r.s.coverageOf(cover, h.key)
	if !have.Owned {
		return &NotHereError{Branch: branch, Key: h.key, Shard: shard, At: hi, Have: have}
	}
	whole := have.answers(hi) && have.From <= max(h.oldest, fork)
	trusted := have.From + 1 // local versions from here on have no gaps
	if whole {
		trusted = 0
	} else if have.answers(hi) {
		var err error
		if trusted, err = h.contiguous(branch, min(hi, have.From)); err != nil {
			return err
		}
	}
	p := r.s.pagePrefix(branch, h.key)
	r.seek(&p, hi)
	for based := false; !based; {
		v, ok, err := r.next()
		if err != nil {
			return err
		}
		if !ok || v.lsn < trusted {
			break
		}
		based = v.lsn <= have.From && isBase(v.value[0]) // older local versions may have gaps
		if err := h.list(branch, v); err != nil {
			return err
		}
	}
	if whole {
		return nil
	}
	return h.fetch(branch, have, min(hi, max(have.From, h.oldest)))
}

// contiguous returns the LSN from which the versions kept for a read at the given LSN have no gaps. Versions that were
// cut off may be missing, while older ones were kept for a pin or a fork point.
func (h *historyWalk) contiguous(branch uint32, at pg.LSN) (pg.LSN, error) {
	fork, _ := forkOf(h.key)
	size, err := h.r.sizeAt(branch, fork, at)
	if err != nil || size.lastShrink() <= h.oldest {
		return 0, err
	}
	return size.lastShrink(), nil
}

// fetch continues a walk with the LayerSource's versions at or below an LSN.
func (h *historyWalk) fetch(branch uint32, have Coverage, at pg.LSN) error {
	for h.last > h.oldest {
		if at = min(at, h.last-1); at <= h.r.ancestry[branch].at {
			return nil
		}
		fetched, err := h.r.fetch(h.view, branch, h.key, have, at, at)
		if err != nil {
			return err
		}
		trusted, err := h.contiguous(branch, at)
		if err != nil {
			return err
		}
		fetched = slices.DeleteFunc(fetched, func(v PageVersion) bool { return v.LSN < trusted })
		for _, v := range fetched {
			if err := h.list(branch, version{lsn: v.LSN, value: v.Value}); err != nil {
				return err
			}
		}
		if len(fetched) > 0 && isBase(fetched[len(fetched)-1].Value[0]) {
			continue
		}
		// The page begins here or in the parent, or it was cut off: an image layer leaves such pages out.
		if trusted == 0 {
			return nil
		}
		at = trusted - 1
	}
	return nil
}

func (h *historyWalk) list(branch uint32, v version) error {
	h.last = v.lsn
	if isPruned(v.value) {
		return nil
	}
	entry := Version{LSN: v.lsn, Kind: VersionKind(v.value[0]), Origin: originOf(v.value), Bytes: len(format.Body(v.value))}
	if entry.Kind == KindDamaged || entry.Kind == KindMissing {
		entry.Reason = damaged(branch, h.key, v).Reason
	} else if entry.Kind != KindImage && redo.DecodeDelta(format.Body(v.value), &h.delta) == nil {
		entry.XID = h.delta.XID
	}
	return h.fn(entry)
}
