package bisect

import (
	"context"
	"fmt"
	"math"

	"everpage/redo"
	"everpage/wal"
	"everpage/wal/pg"
)

// Look is what a query said as of an LSN, and what that depends on.
type Look struct {
	Answer string
	On     map[pg.RelFileLocator]bool // the tables that it read, and the catalogs that say how
}

// Log is the history that All reads from one end to the other.
type Log struct {
	// Look runs the query as of an LSN.
	Look func(ctx context.Context, at pg.LSN) (*Look, error)
	// Next is the next record. It fails with an error that wal.IsEnd knows where there is none.
	Next func() (*wal.Record, error)
	// Began is the first transaction that began in this history: what older ones had done before is not known.
	Began pg.TransactionID
	// Step is told of each commit that is looked at.
	Step func(at pg.LSN)
}

// All finds every commit at which the answer changed, from an LSN on up to the end of the log. Only commits of transactions that changed something that the query
// depends on are looked at. fn gets each one as soon as it is found.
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

// files are those of relations.
type files map[pg.RelFileLocator]bool

// everything stands for a record that nobody can read.
var everything = pg.RelFileLocator{Rel: math.MaxUint32}

func (f files) any(of map[pg.RelFileLocator]bool) bool {
	for file := range f {
		if of[file] || file == everything {
			return true
		}
	}
	return false
}

// changes are the files whose rows the transactions have changed that are still open.
type changes map[pg.TransactionID]files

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

// end forgets a transaction, and tells what it changed.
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
