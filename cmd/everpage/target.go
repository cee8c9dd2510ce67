package main

import (
	"cmp"
	"context"
	"fmt"
	"os"
	"strconv"
	"strings"

	"github.com/spf13/pflag"

	"everpage/cmd/values"
	"everpage/pageapi"
	"everpage/wal/pg"
)

// targetFlags choose a point in history.
type targetFlags struct {
	lsn, time, xid, name, branch string
	before                       bool
	moment                       *string // the target as one text, instead of lsn, time, xid or name
	anywhere                     bool    // without --branch the target may be on any
	zones                        timeZones
	reading                      timeReading // of the time, once the target is resolved
}

// readFlags are the target flags of reads: an LSN or a time.
func (t *targetFlags) readFlags(f *pflag.FlagSet) {
	f.StringVar(&t.lsn, "lsn", "", "target `LSN`; includes every record that ends at or before it (default: the latest readable LSN)")
	f.StringVar(&t.time, "time", "", "target `time`, such as '2026-03-01 12:00:00 CET', 'yesterday 14:00' or '10 minutes ago'; stops just before the first later commit")
	f.StringVar(&t.branch, "branch", "main", "branch `number`, or main")
}

// allFlags are the target flags of restore.
func (t *targetFlags) allFlags(f *pflag.FlagSet) {
	t.readFlags(f)
	f.Lookup("branch").Usage = "branch `number`, or main (default: main, or the only other branch that contains the target)"
	f.Lookup("branch").DefValue = ""
	t.branch, t.anywhere = "", true
	f.StringVar(&t.xid, "xid", "", "target transaction `ID`; stops just after its commit or rollback")
	f.StringVar(&t.name, "name", "", "`name` of a kept point, or of a restore point from pg_create_restore_point(); of several restore points the first is used")
	f.BoolVar(&t.before, "before", false, "exclude the target: stop just before the commit, the restore point, or the record that ends at the LSN")
}

// target checks the flags without asking the cluster. Its Time only says that there is one: find fills it in.
func (t *targetFlags) target() (pageapi.Target, error) {
	var target pageapi.Target
	n := 0
	for _, s := range []string{t.lsn, t.time, t.xid, t.name} {
		if s != "" {
			n++
		}
	}
	if n > 1 {
		return target, usageError{fmt.Errorf("specify at most one of --lsn, --time, --xid and --name")}
	}
	if t.before && n == 0 {
		return target, usageError{fmt.Errorf("--before requires a target: --lsn, --time, --xid or --name")}
	}
	branch, err := parseBranch(t.branch)
	if err != nil {
		return target, err
	}
	target = pageapi.Target{Branch: branch, Name: t.name, Before: t.before, Anywhere: t.anywhere && t.branch == "" && n > 0}
	switch {
	case t.lsn != "":
		if target.LSN, err = pg.ParseLSN(t.lsn); err != nil {
			return target, usageError{err}
		}
		if target.LSN == 0 {
			return target, usageError{fmt.Errorf("0/0 is not a valid LSN; omit --lsn to use the latest one")}
		}
	case t.time != "":
		if _, err := values.ParseTime(t.time); err != nil {
			return target, invalidTime(t.time, err)
		}
		target.Time = new(pg.Timestamp)
	case t.xid != "":
		x, err := strconv.ParseUint(t.xid, 10, 32)
		if err != nil {
			return target, usageError{fmt.Errorf("invalid --xid %q: use a 32-bit transaction ID, as printed by pg_current_xact_id()::xid", t.xid)}
		}
		xid := pg.TransactionID(x)
		target.XID = &xid
	}
	return target, nil
}

// find resolves the target at the cluster. The resolution's note tells how a time was understood; a warning about
// that is left in t.reading.
func (t *targetFlags) find(ctx context.Context, c *pageapi.Client) (pageapi.Position, *pageapi.Resolution, error) {
	if t.moment != nil {
		return t.findMoment(ctx, c)
	}
	target, err := t.target()
	if err == nil && target.Time != nil {
		err = t.readTime(ctx, c, &target)
	}
	if err != nil {
		return pageapi.Position{}, nil, err
	}
	r, err := c.Resolve(ctx, target)
	if trimmed := strings.TrimSpace(target.Name); trimmed != target.Name && trimmed != "" && noSuchRestorePoint(err) {
		target.Name = trimmed
		r, err = c.Resolve(ctx, target)
	}
	if err != nil {
		return pageapi.Position{}, nil, t.reading.explain(err)
	}
	r.Note = joinNotes(t.reading.echo, r.Note)
	return pageapi.Position{Branch: cmp.Or(r.Branch, target.Branch), LSN: r.LSN}, r, nil
}

// readTime fills in the time of a target.
func (t *targetFlags) readTime(ctx context.Context, c *pageapi.Client, target *pageapi.Target) (err error) {
	if written, err := values.ParseTime(t.time); err == nil && written.IsNow() { // whatever this machine's clock says
		*target = pageapi.Target{Branch: target.Branch}
		return nil
	}
	if t.reading, err = t.zones.read(ctx, c, t.time); err != nil {
		return err
	}
	*target.Time = pg.TimestampOf(t.reading.At)
	return refuseFuture(ctx, c, target.Branch, t.time, t.reading)
}

// resolve turns the flags into a position, and prints a warning about the time at once.
func (t *targetFlags) resolve(ctx context.Context, c *pageapi.Client) (pageapi.Position, *pageapi.Resolution, error) {
	if target, err := t.target(); err == nil && target.LSN != 0 && !target.Before && !t.anywhere { // a read: nothing is to be found out
		return pageapi.Position{Branch: target.Branch, LSN: target.LSN}, &pageapi.Resolution{LSN: target.LSN}, nil
	}
	pos, r, err := t.find(ctx, c)
	if err == nil && t.reading.warning != "" {
		fmt.Fprintln(os.Stderr, "warning:", t.reading.warning)
	}
	return pos, r, err
}

// position is resolve for commands whose output has no place for the note: it goes beside it. --quiet does not hide
// which zone was assumed.
func (t *targetFlags) position(ctx context.Context, g *globals, c *pageapi.Client) (pageapi.Position, error) {
	pos, r, err := t.resolve(ctx, c)
	if err == nil && r.Note != "" && (!g.quiet || t.reading.Assumed) {
		fmt.Fprintln(os.Stderr, "note:", r.Note)
	}
	return pos, err
}

func joinNotes(first, second string) string {
	if first == "" || second == "" {
		return first + second
	}
	return first + "; " + second
}

func parseBranch(s string) (uint32, error) {
	if s == "" || s == "main" {
		return 0, nil
	}
	n, err := strconv.ParseUint(s, 10, 32)
	if err != nil || n == 0 {
		return 0, usageError{fmt.Errorf("invalid branch %q: use main or a branch number", s)}
	}
	return uint32(n), nil
}
