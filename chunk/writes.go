package chunk

import (
	"context"
	"errors"
	"slices"

	"everpage/chunk/format"
	"everpage/chunk/internal/notable"
	"everpage/wal/pg"
)

// This file reads what each commit wrote. The commit index is the authority on which commits exist, so a version that is
// missing for any reason is reported. Reads hold a reader and no lock.

// The types of the answers.
type (
	Writes    = notable.Writes
	Message   = notable.Message
	Histogram = notable.Histogram
)

// Gap is a range (After, At] with commits whose writes are unknown.
type Gap struct{ After, At pg.LSN }

// ListWrites calls fn for the commits that end in (after, at], in WAL order, until it returns false. It returns the gaps
// that it has skipped. The Writes is valid only during the call. It fails with ErrBelowHorizon unless all of the range is
// retained.
func ListWrites(ctx context.Context, s *Store, branch uint32, after, at pg.LSN, fn func(Commit, *Writes) bool) (gaps []Gap, err error) {
	r, err := rangeReader(s, branch, after, at)
	if err != nil {
		return nil, err
	}
	defer r.release()
	return r.writes(ctx, nil, branch, after, at, fn)
}

// rangeReader checks the range after it has taken the reader, so that no version is collected unnoticed.
func rangeReader(s *Store, branch uint32, after, at pg.LSN) (*reader, error) {
	if _, _, err := s.open(branch, at); err != nil {
		return nil, err
	}
	r, err := s.reader()
	if err != nil {
		return nil, err
	}
	if err := s.checkRange(branch, after, at); err != nil {
		r.release()
		return nil, err
	}
	return r, nil
}

func (r *reader) writes(ctx context.Context, gaps []Gap, branch uint32, after, at pg.LSN, fn func(Commit, *Writes) bool) (_ []Gap, err error) {
	p := metaPrefix(branch, notable.MetaKind, notable.WritesID)
	var commits []Commit
	var stored []version
	var buf []byte
	var w Writes
	for previous := after; after < at; after += commitBatch {
		end := min(at, after+commitBatch)
		if commits, err = r.appendCommits(commits[:0], branch, after, end); err != nil {
			return nil, err
		}
		stored, buf = stored[:0], buf[:0]
		err = r.eachBetween(ctx, &p, after, end, func(lsn pg.LSN, value []byte) error {
			buf = append(buf, value...)
			stored = append(stored, version{lsn: lsn, value: buf[len(buf)-len(value):]})
			return nil
		})
		if err != nil {
			return nil, err
		}
		for _, c := range slices.Backward(commits) {
			switch next := len(stored) - 1; {
			case !c.Commit:
				continue
			case next >= 0 && stored[next].lsn == c.End:
				if err := w.Decode(c.XID, c.Start, stored[next].value); err != nil {
					return nil, r.corrupt(&p, c.End, err)
				}
				if stored = stored[:next]; !fn(c, &w) {
					return gaps, nil
				}
			case len(gaps) > 0 && gaps[len(gaps)-1].At == previous:
				gaps[len(gaps)-1].At = c.End
			default:
				gaps = append(gaps, Gap{previous, c.End})
			}
			previous = c.End
		}
	}
	return gaps, nil
}

// eachBetween decodes the versions of a metadata object in (after, at], newest first.
func (r *reader) eachBetween(ctx context.Context, p *format.Prefix, after, at pg.LSN, decode func(pg.LSN, []byte) error) error {
	for r.seek(p, at); ctx.Err() == nil; {
		v, ok, err := r.next()
		if err != nil || !ok || v.lsn <= after {
			return err
		}
		if err := decode(v.lsn, format.Body(v.value)); err != nil {
			return r.corrupt(p, v.lsn, err)
		}
	}
	return context.Cause(ctx)
}

// CountWrites aggregates what ListWrites lists of the commits without a note, in a number of intervals of time. It reads
// single commits only where no summary fits into an interval.
func CountWrites(ctx context.Context, s *Store, branch uint32, after, at pg.LSN, intervals uint32) (h *Histogram, gaps []Gap, err error) {
	_, first, firstErr := s.Neighbours(branch, after)
	r, err := rangeReader(s, branch, after, at)
	if err != nil {
		return nil, nil, err
	}
	defer r.release()
	last, _, err := r.commitAt(branch, at)
	if err = errors.Join(firstErr, err); err != nil || first == nil {
		return &Histogram{Width: 1}, nil, err
	}
	h = &Histogram{Origin: first.Time, Width: max(last.Time-first.Time, 0)/pg.Timestamp(intervals) + 1}
	rest := []Gap{{after, at}} // what no summary covers, newest first
	p := metaPrefix(branch, notable.MetaKind, notable.SummariesID)
	err = r.eachBetween(ctx, &p, after, at, func(lsn pg.LSN, value []byte) error {
		oldest := &rest[len(rest)-1]
		if lsn > oldest.At {
			return nil
		}
		from, ok, err := h.AddSummary(value, after)
		if ok && lsn == oldest.At {
			oldest.At = from
		} else if ok {
			oldest.After = lsn
			rest = append(rest, Gap{after, from})
		}
		return err
	})
	for i := len(rest) - 1; i >= 0 && err == nil; i-- {
		gaps, err = r.writes(ctx, gaps, branch, rest[i].After, rest[i].At, func(c Commit, w *Writes) bool {
			for i := 0; i < len(w.Files) && !w.Noted; i++ {
				h.Add(w.Files[i], notable.Bucket{Transactions: 1, Start: c.Start, End: c.End, First: c.Time, Last: c.Time})
			}
			return true
		})
	}
	return h, gaps, err
}

// Messages returns the logical messages of the transaction whose commit record ends at an LSN.
func Messages(s *Store, branch uint32, commit pg.LSN) ([]Message, error) {
	value, lsn, ok, err := s.Meta(branch, notable.MetaKind, notable.MessagesID, commit)
	if !ok || lsn != commit {
		return nil, err
	}
	return notable.DecodeMessages(value)
}
