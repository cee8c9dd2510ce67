package bisect

import (
	"context"
	"fmt"
	"math"

	"everpage/redo"
	"everpage/wal"
	"everpage/wal/pg"
)

// This file has the search for every change of an answer. It reads the WAL once and tracks the relation files that each
// open transaction writes, so that it can skip the commits that cannot affect the query.

// Look is what a query said as of an LSN, and what that depends on.
type Look struct {
	Answer string
	On     map[pg.RelFileLocator]bool // the files of the relations that it read, and those of the catalogs
}

// Log is the history that All reads from one end to the other.
type Log struct {
	// Look runs the query as of an LSN.
	Look func(ctx context.Context, at pg.LSN) (*Look, error)
	// Next returns the next WAL record. After the last one, it returns an error for which wal.IsEnd is true.
	Next func() (*wal.Record, error)
	// Began is the next transaction ID at the start of the log. Older transactions may have written anything before
	// that, so the query runs after each of their commits.
	Began pg.TransactionID
	// Step, if it is not nil, is called for each commit at which the query runs.
	Step func(at pg.LSN)
}

// All calls fn, in order, for every commit from an LSN to the end of the log at which the answer changed. Each run of
// the query also renews the set of files that it depends on, since DDL can change those.
func All(ctx context.Context, l Log, from pg.LSN, fn func(Answer) error) error {
	last, err := l.Look(ctx, from)
	if err != nil {
		return err
	}
	open := changes{}
	for {
		rec, err := l.Next()
		if wal.IsEnd(err) {
			return nil
		}
		if err != nil {
			return err
		}
		end, subxacts, ended, err := redo.EndOf(rec)
		if err != nil {
			return fmt.Errorf("could not decode the commit or abort record at %s: %w", rec.Start, err)
		}
		if !ended {
			open.note(rec)
			continue
		}
		changed := open.end(end.XID, subxacts)
		// Skip aborts, and commits whose writes are all known and irrelevant. IDs wrap around, hence the signed
		// difference.
		if !end.Commit || !changed.any(last.On) && int32(end.XID-l.Began) >= 0 {
			continue
		}
		commit := Commit{XID: end.XID, End: rec.End, Time: end.Time}
		if l.Step != nil {
			l.Step(commit.End)
		}
		now, err := l.Look(ctx, commit.End)
		if err != nil {
			return err
		}
		if now.Answer != last.Answer {
			if err := fn(Answer{commit, last.Answer, now.Answer}); err != nil {
				return err
			}
		}
		last = now
	}
}

// files is a set of relation files.
type files map[pg.RelFileLocator]bool

// everything stands for the files of a record that could not be decoded, which may have changed any relation.
var everything = pg.RelFileLocator{Rel: math.MaxUint32}

// sharedCatalogs stands in Look.On for the files of all shared catalogs.
var sharedCatalogs = pg.RelFileLocator{Spc: pg.GlobalTablespace}

// any reports whether the two sets may have a file in common.
func (f files) any(of map[pg.RelFileLocator]bool) bool {
	for file := range f {
		if of[file] || file == everything || (of[sharedCatalogs] && file.Spc == pg.GlobalTablespace) {
			return true
		}
	}
	return false
}

// changes has the files in which each open transaction or subtransaction has changed rows.
type changes map[pg.TransactionID]files

// note adds the files of a record that may change rows to those of its transaction.
func (c changes) note(rec *wal.Record) {
	if rec.XID == 0 || rec.Undecoded == nil && !redo.ChangesRows(rec) {
		return
	}
	if c[rec.XID] == nil {
		c[rec.XID] = files{}
	}
	if rec.Undecoded != nil {
		c[rec.XID][everything] = true
	}
	for i := range rec.Blocks {
		c[rec.XID][rec.Blocks[i].RelFileLocator] = true
	}
}

// end forgets a transaction and its subtransactions, and returns the files that they changed.
func (c changes) end(xid pg.TransactionID, subxacts []pg.TransactionID) files {
	all := files{}
	for _, x := range append(subxacts, xid) {
		for file := range c[x] {
			all[file] = true
		}
		delete(c, x)
	}
	return all
}
