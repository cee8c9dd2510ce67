package main

// This file measures the undo of an UPDATE of orders all over the shop's table, and the refusal of such an undo.

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"os"
	"path/filepath"
	"strconv"
	"time"

	"everpage/wal/pg"
)

const (
	conflictingRows  = 5 // for a refusal
	conflictExitCode = 7
)

// accident is an UPDATE of one column, which later work on other orders has followed.
type accident struct {
	rows      int
	condition string // selects its orders
	xid       string
	end       pg.LSN // follows its commit

	seconds, writerWait float64

	checksumBefore string                  // of its orders
	checksumOthers string                  // of the other orders, after the later work
	oldBlocks      map[pg.BlockNumber]bool // that had its orders
}

// accidents undoes a large and a small accident. It then repeats the small one, and has its undo refused.
func (r *rowsRun) accidents(ctx context.Context) error {
	_, err := r.undo(ctx, r.shopAccident, 2.5)
	r.fail(err)
	small := r.shopAccident / 20
	undo, err := r.undo(ctx, small, 5)
	if err != nil {
		return err
	}
	return r.refusal(ctx, small, undo)
}

// rest waits until the node has all that the primary has written, and has finished its flushes and compactions.
func (s *shop) rest(ctx context.Context) error {
	if _, err := s.caughtUp(ctx); err != nil {
		return err
	}
	if err := waitIdle(ctx, s.node.Pid(), s.flushDelay()); err != nil {
		return err
	}
	settle()
	return nil
}

func (s *shop) checksum(ctx context.Context, condition string) (string, error) {
	return s.primary.Value(ctx, "postgres", "select count(*) || ' rows, checksum ' || sum(hash_record_extended(o, 0)) from orders o where "+condition)
}

// verifyChecksum fails unless the orders that meet a condition have a checksum.
func (s *shop) verifyChecksum(ctx context.Context, condition, want string) error {
	got, err := s.checksum(ctx, condition)
	if err != nil {
		return err
	}
	if got != want {
		return fmt.Errorf("afterwards, the orders with %s are %s, want %s", condition, got, want)
	}
	return nil
}

// haveAccident updates so many orders beside an idle node, and then runs the later work.
func (s *shop) haveAccident(ctx context.Context, rows int) (*accident, error) {
	progress("rows: an accident of %d rows", rows)
	bound, err := s.primary.Value(ctx, "postgres", fmt.Sprintf("select id from orders order by id offset %d limit 1", rows))
	if err != nil {
		return nil, err
	}
	a := &accident{rows: rows, condition: fmt.Sprintf("id < '%s'", bound)}
	if a.checksumBefore, err = s.checksum(ctx, a.condition); err != nil {
		return nil, err
	}
	if a.oldBlocks, err = s.blocksOf(ctx, a.condition); err != nil {
		return nil, err
	}
	if err := s.rest(ctx); err != nil {
		return nil, err
	}
	a.writerWait, err = s.writerWait(ctx, a.condition, func() (err error) {
		began := time.Now()
		a.xid, err = s.primary.Value(ctx, "postgres", "set synchronize_seqscans = off; update orders set total = -1 where "+a.condition+";"+selectXID)
		a.seconds = time.Since(began).Seconds()
		return err
	})
	if err != nil {
		return nil, err
	}
	if a.end, err = walPosition(ctx, s.primary); err != nil {
		return nil, err
	}
	laterWork := fmt.Sprintf("do $$ begin for i in 1..%d loop update orders set total = total + 1 where id = key(i) and not %s; commit; end loop; end $$",
		rows/100, a.condition)
	if _, err := s.primary.SQL(ctx, "postgres", laterWork); err != nil {
		return nil, err
	}
	a.checksumOthers, err = s.checksum(ctx, "not "+a.condition)
	return a, err
}

func (s *shop) undoArgs(a *accident) []string {
	return []string{"undo", "--xid", a.xid, "--into", s.primary.URI("postgres"), "--apply"}
}

// undoCost is what one undo took.
type undoCost struct {
	seconds, peak, writerWait float64
	pages                     float64 // that the node has sent
}

// undo takes back an accident of so many rows, and returns how long that took. The goal is a multiple of the accident's time.
func (r *rowsRun) undo(ctx context.Context, rows int, goal float64) (measured, error) {
	a, err := r.haveAccident(ctx, rows)
	if err != nil {
		return measured{}, err
	}
	versions, err := r.countPageVersions(ctx, a)
	if err != nil {
		return measured{}, err
	}
	if err := r.rest(ctx); err != nil {
		return measured{}, err
	}
	cost, err := r.applyUndo(ctx, a)
	if err != nil {
		return measured{}, err
	}
	if err := r.verifyChecksum(ctx, a.condition, a.checksumBefore); err != nil {
		return measured{}, err
	}
	if err := r.verifyChecksum(ctx, "not "+a.condition, a.checksumOthers); err != nil {
		return measured{}, err
	}

	large := rows == r.shopAccident
	var timeNote, pagesNote string
	if large {
		timeNote = "one run of `undo --apply` for an UPDATE of one column in rows all over the table, after later work on other rows. " +
			"Both follow a checkpoint and start on an idle node, and caches are left as they are. Checksums of all rows show that the " +
			"accident is gone and the later work is kept"
		pagesNote = "all pages that the node reads for the command and its clones, including catalogs. The baseline counts each page " +
			"with an old or new version of those rows as of the accident's commit, and the present version of each page with a new " +
			"one that has been written since, if only by pruning"
	}
	undo := of("undo", "s", cost.seconds)
	r.report.compare(fmt.Sprintf("undo of %d rows", rows), fmt.Sprintf("≤ %v×", goal), cost.seconds <= goal*a.seconds, timeNote,
		undo, of("the accident", "s", a.seconds))
	needed := float64(versions.atCommit + versions.writtenSince)
	r.report.compare(fmt.Sprintf("pages sent by the node for %d rows", rows), "≤ 1.5×", cost.pages <= 1.5*needed, pagesNote,
		of("sent", "", cost.pages), of("page versions that have those rows", "", needed),
		of("at the commit", "", float64(versions.atCommit)), of("written since", "", float64(versions.writtenSince)))
	if !large {
		return undo, nil
	}
	r.report.add("peak memory of that undo", "≤ 512 MiB", cost.peak <= 512, "the command's largest resident set, without the clones and servers",
		of("peak", "MiB", cost.peak))
	if a.writerWait > 0 { // a small accident may end before the writer's first try
		r.report.compare("a writer's wait for that undo", "≤ 1.5×", cost.writerWait <= 1.5*a.writerWait,
			"the longest wait of a session that locks the first affected row ten times a second",
			of("undo", "s", cost.writerWait), of("for the accident", "s", a.writerWait))
	}
	return undo, nil
}

func (s *shop) applyUndo(ctx context.Context, a *accident) (cost undoCost, _ error) {
	undo := question{s.undoArgs(a), func(r rowsResult) bool { return len(r.Tables) == 1 && r.Tables[0].Updated == a.rows }}
	reads, err := s.node.increase(ctx, func(ctx context.Context) (err error) {
		cost.writerWait, err = s.writerWait(ctx, a.condition, func() (err error) {
			cost.seconds, cost.peak, err = s.ask(ctx, undo)
			return err
		})
		return err
	}, memoryReadsMetric, diskReadsMetric)
	cost.pages = reads[memoryReadsMetric] + reads[diskReadsMetric]
	return cost, err
}

// refusal has an accident of so many rows, of which a few are then written again, and compares its refusal with an undo.
func (r *rowsRun) refusal(ctx context.Context, rows int, undo measured) error {
	a, err := r.haveAccident(ctx, rows)
	if err != nil {
		return err
	}
	few := fmt.Sprintf("id in (select id from orders where %s order by id limit %d)", a.condition, conflictingRows)
	if _, err := r.primary.SQL(ctx, "postgres", addOne(few)); err != nil {
		return err
	}
	want, err := r.checksum(ctx, a.condition)
	if err != nil {
		return err
	}
	if err := r.rest(ctx); err != nil {
		return err
	}
	refused := question{r.undoArgs(a), func(r rowsResult) bool { return r.ConflictCount == conflictingRows && len(r.Offers) > 0 }}
	seconds, peak, err := r.askForExitCode(ctx, refused, conflictExitCode)
	if err != nil {
		return err
	}
	if err := r.verifyChecksum(ctx, a.condition, want); err != nil {
		return err
	}
	note := fmt.Sprintf("the same accident again, after which %d of its rows are updated. `undo --apply` starts on an idle node, "+
		"prints the conflicts and its offers, and exits with code %d", conflictingRows, conflictExitCode)
	r.report.compare("a refusal of that undo", "≤ 2×", seconds <= 2*undo.Median, note, of("refusal", "s", seconds), undo, of("peak memory", "MiB", peak))
	return nil
}

// blocksOf returns the blocks that have the orders which meet a condition.
func (s *shop) blocksOf(ctx context.Context, condition string) (map[pg.BlockNumber]bool, error) {
	rows, err := s.primary.SQL(ctx, "postgres", "select distinct (ctid::text::point)[0]::bigint from orders where "+condition)
	if err != nil {
		return nil, err
	}
	blocks := map[pg.BlockNumber]bool{}
	for _, row := range rows {
		block, err := strconv.ParseUint(row[0], 10, 32)
		if err != nil {
			return nil, err
		}
		blocks[pg.BlockNumber(block)] = true
	}
	return blocks, nil
}

// pageVersions counts the versions of pages that have the rows of an accident.
type pageVersions struct {
	atCommit     int // the pages with old or new rows
	writtenSince int // the pages with new rows that have another version now
}

// countPageVersions asks only the primary, so that the count does not depend on what is measured.
func (s *shop) countPageVersions(ctx context.Context, a *accident) (v pageVersions, _ error) {
	newBlocks, err := s.blocksOf(ctx, a.condition)
	if err != nil {
		return v, err
	}
	all := maps.Clone(a.oldBlocks)
	maps.Copy(all, newBlocks)
	v.atCommit = len(all)

	path, err := s.primary.Value(ctx, "postgres", "checkpoint; select pg_relation_filepath('orders')")
	if err != nil {
		return v, err
	}
	for block := range newBlocks {
		lsn, err := pageLSN(filepath.Join(s.primary.DataDir(), path), block)
		if err != nil {
			return v, err
		}
		if lsn > a.end {
			v.writtenSince++
		}
	}
	return v, nil
}

// pageLSN reads the LSN of a page from the files of a relation.
func pageLSN(path string, block pg.BlockNumber) (_ pg.LSN, err error) {
	if block >= pg.SegmentBlocks {
		path = fmt.Sprintf("%s.%d", path, block/pg.SegmentBlocks)
	}
	file, err := os.Open(path)
	if err != nil {
		return 0, err
	}
	defer func() { err = errors.Join(err, file.Close()) }()
	page := make(pg.Page, pg.BlockSize)
	if _, err := file.ReadAt(page, int64(block%pg.SegmentBlocks)*pg.BlockSize); err != nil {
		return 0, err
	}
	return page.LSN(), nil
}
