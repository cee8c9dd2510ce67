package chunk

import (
	"context"
	"errors"
	"maps"
	"slices"

	"everpage/chunk/format"
	"everpage/wal/pg"
)

// This file has the bulk queries of the commit index (see commits.go). They hold a reader and no lock.

// commitBatch is how many bytes of WAL CommitsBetween reverses at a time: the index is stored newest first.
const commitBatch = 4 << 20

// CommitsBetween calls fn for each commit and abort that ends in (after, at], in WAL order. It fails with
// ErrBelowHorizon unless all of the range is retained.
func (s *Store) CommitsBetween(ctx context.Context, branch uint32, after, at pg.LSN, fn func(Commit) error) error {
	if _, _, err := s.open(branch, at); err != nil {
		return err
	}
	var batch []Commit
	for ; after < at; after += commitBatch {
		r, err := s.reader() // not held while fn waits for a client
		if err != nil {
			return err
		}
		if err = s.checkRange(branch, after, at); err == nil {
			batch, err = r.appendCommits(batch[:0], branch, after, min(at, after+commitBatch))
		}
		r.release()
		if err = errors.Join(err, ctx.Err()); err != nil {
			return err
		}
		for _, c := range slices.Backward(batch) {
			if err := fn(c); err != nil {
				return err
			}
		}
	}
	return nil
}

// appendCommits appends the commits and aborts that end in (after, at], newest first.
func (r *reader) appendCommits(list []Commit, branch uint32, after, at pg.LSN) ([]Commit, error) {
	p := format.CommitPrefix(branch)
	for r.seek(&p, at); ; {
		v, ok, err := r.next()
		if err != nil || !ok || v.lsn <= after {
			return list, err
		}
		e, err := getCommit(v.lsn, v.value)
		if err != nil {
			return nil, r.corrupt(&p, v.lsn, err)
		}
		list = append(list, e.Commit)
	}
}

// CommitsOfXIDs returns the newest commit or abort at or before an LSN of each transaction that has one in the index,
// in WAL order. It reads each part of the index once, however many of the transactions ended there.
func (s *Store) CommitsOfXIDs(ctx context.Context, branch uint32, at pg.LSN, xids []pg.TransactionID) ([]Commit, error) {
	b, _, err := s.open(branch, at)
	if err != nil {
		return nil, err
	}
	r, err := s.readerAt(b, at)
	if err != nil {
		return nil, err
	}
	defer r.release()
	missing, groups, spans := map[pg.TransactionID]bool{}, map[uint32]bool{}, map[pg.LSN]bool{}
	for _, xid := range xids {
		missing[xid] = true
		if group := xid / format.XIDsTogether; !groups[group] {
			groups[group] = true
			list, err := r.spansOf(branch, xid, at)
			if err = errors.Join(err, ctx.Err()); err != nil {
				return nil, err
			}
			for _, span := range list {
				spans[span] = true
			}
		}
	}
	var found, batch []Commit
	for _, span := range slices.Backward(slices.Sorted(maps.Keys(spans))) {
		batch, err = r.appendCommits(batch[:0], branch, max(span*xidSpan, 1)-1, min(at, (span+1)*xidSpan-1))
		if err = errors.Join(err, ctx.Err()); err != nil {
			return nil, err
		}
		for _, c := range batch {
			if missing[c.XID] {
				delete(missing, c.XID)
				found = append(found, c)
			}
		}
	}
	slices.Reverse(found)
	return found, nil
}
