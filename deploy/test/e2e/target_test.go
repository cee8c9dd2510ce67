package e2e

import (
	"encoding/binary"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"strconv"
	"strings"
	"testing"
	"time"

	"everpage/deploy/test/nodetest"
	"everpage/deploy/test/pgtest"
	"everpage/deploy/test/restoretest"
	"everpage/wal"
	"everpage/wal/pg"
	"everpage/wal/waldump"
	"everpage/wal/waltest"
)

// resolved is what lsn -o json prints, as far as it is looked at here.
type resolved struct {
	LSN  pg.LSN
	Note string
}

func lsn(t *testing.T, n *nodetest.Node, args ...string) resolved {
	t.Helper()
	var r resolved
	noError(t, n.JSON(t.Context(), &r, append([]string{"lsn"}, args...)...))
	return r
}

// xactEnd is a commit or abort record of the WAL.
type xactEnd struct {
	start, end pg.LSN
	commit     bool
	xid        uint32
	at         time.Time
	raw        []byte
	timeAt     int // where in raw its time stands
}

// xactEnds reads all commits and aborts from an LSN on, in WAL order. It is written apart from what the node does with them.
func xactEnds(t *testing.T, dir string, from, to pg.LSN) []xactEnd {
	t.Helper()
	reader, closer, err := waldump.Open(dir, from, to)
	noError(t, err)
	defer closer.Close()
	var all []xactEnd
	for {
		rec, err := reader.Next()
		if errors.As(err, new(*wal.EndError)) || (err == nil && rec.Start >= to) {
			return all
		}
		noError(t, err)
		const commit, abort = 0x00, 0x20
		op := rec.Info & 0x70
		if rec.Rmgr != wal.RmTransaction || (op != commit && op != abort) {
			continue
		}
		all = append(all, xactEnd{start: rec.Start, end: rec.End, commit: op == commit, xid: rec.XID, raw: append([]byte(nil), rec.Raw...),
			timeAt: len(rec.Raw) - len(rec.Main), at: pg.Timestamp(binary.LittleEndian.Uint64(rec.Main)).Time()})
	}
}

// setTime gives a commit or abort another time, in the files of the WAL.
func (x *xactEnd) setTime(t *testing.T, dir string, at time.Time) {
	t.Helper()
	x.at = at
	binary.LittleEndian.PutUint64(x.raw[x.timeAt:], uint64(pg.TimestampOf(at)))
	waltest.Seal(x.raw)
	size, err := wal.DetectSegmentSize(dir)
	noError(t, err)
	pos := x.start
	for _, b := range x.raw {
		switch { // the headers of pages lie between a record's bytes
		case size.Offset(pos) == 0:
			pos += wal.LongPageHeaderSize
		case pos%pg.BlockSize == 0:
			pos += wal.ShortPageHeaderSize
		}
		seg := wal.Segment{Timeline: 1, Number: uint64(pos) / uint64(size)}
		f, err := os.OpenFile(filepath.Join(dir, seg.Name(size)), os.O_WRONLY, 0)
		noError(t, err)
		_, err = f.WriteAt([]byte{b}, int64(size.Offset(pos)))
		noError(t, errors.Join(err, f.Close()))
		pos++
	}
}

// Commits whose times run backwards within the tolerance are resolved in WAL order, as a stock server's
// recovery_target_time does. The times are written into a stopped primary's WAL before the node reads it.
func TestTargetsWithTimesRunningBackwards_Slow(t *testing.T) {
	t.Parallel()
	ctx := t.Context()
	s := newPrimary(t, map[string]string{"autovacuum": "off", "wal_keep_size": "1GB"})
	n := newNode(t)
	attach(t, n, s)
	base := filepath.Join(t.TempDir(), "base")
	noError(t, s.Basebackup(ctx, base))
	s.MustSQL(t, "postgres", "create table done (i int)")
	from := caughtUp(t, n, s)
	noError(t, n.Stop())

	const tick = 200 * time.Millisecond
	steps := []int{10, 20, 15, 5, 30, -25, 30, 40, 1, -2, 40, 50}
	for i, m := range steps {
		end := "commit"
		if m < 0 {
			end = "rollback"
		}
		s.MustSQL(t, "postgres", fmt.Sprintf("begin; insert into done values (%d); %s", i, end))
	}
	to := parseLSN(t, s.MustSQL(t, "postgres", "select pg_current_wal_lsn()")[0][0]) // position would add a commit
	noError(t, s.Stop(ctx, pgtest.Fast))
	ends := xactEnds(t, s.WALDir(), from, to)
	if len(ends) < len(steps) {
		t.Fatalf("%d commits and aborts in the WAL, want at least %d", len(ends), len(steps))
	}
	zero := time.Now().Add(time.Hour).Truncate(time.Second)
	ours := ends[len(ends)-len(steps):]
	for i, m := range steps {
		if ours[i].commit != (m > 0) {
			t.Fatalf("record %d at %s is not the one that was made", i, ours[i].start)
		}
		ours[i].setTime(t, s.WALDir(), zero.Add(time.Duration(max(m, -m))*tick))
	}
	noError(t, s.StartAgain(ctx))
	noError(t, n.StartAgain(ctx))
	waitReadable(t, n, to)
	noError(t, s.Stop(ctx, pgtest.Fast))
	wals := filepath.Join(t.TempDir(), "wal")
	noError(t, s.KeepWAL(wals))

	for step := 0; step <= 51; step++ {
		for _, before := range []bool{false, true} {
			at := zero.Add(time.Duration(step) * tick)
			args := []string{"--time", timeText(at)}
			if before {
				args = append(args, "--before")
			}
			if step > 50 { // no commit vouches for this time
				refused(t, n, 2, []string{"in the future"}, append([]string{"lsn"}, args...)...)
				continue
			}
			got := lsn(t, n, args...)
			want := pg.LSN(0)
			for _, x := range ours {
				if x.at.After(at) || (before && x.at.Equal(at)) {
					want = x.start
					break
				}
			}
			note := noteAtTheEnd(at, ours[len(ours)-1].at)
			switch {
			case want != 0 && (got.LSN != want || got.Note != ""):
				t.Errorf("step %d, before %t: %s (%s), want %s", step, before, got.LSN, got.Note, want)
			case want == 0 && (got.LSN < ours[len(ours)-1].end || !strings.Contains(got.Note, note)):
				t.Errorf("step %d, before %t, is past the last commit: %s, note %q", step, before, got.LSN, got.Note)
			}
		}
	}
	// A stock server goes by the same rule.
	for _, c := range []struct {
		step      int
		inclusive string
	}{{15, "on"}, {30, "off"}} {
		at := timeText(zero.Add(time.Duration(c.step) * tick))
		r := lsn(t, n, append([]string{"--time", at}, map[string][]string{"off": {"--before"}}[c.inclusive]...)...)
		dir := t.TempDir()
		stock, err := pgtest.RecoverTo(ctx, pgtest.Recovery{
			Config: pgtest.Config{Dir: filepath.Join(dir, "stock"), Args: []string{"-c", "recovery_target_lsn=", "-c", "recovery_target_time=" + at,
				"-c", "recovery_target_inclusive=" + c.inclusive}},
			Base: base, WAL: wals,
		})
		noError(t, err)
		pgtest.CloseWith(t, stock)
		n.Must(t, "restore", filepath.Join(dir, "restored"), "--lsn", r.LSN.String(), "--quiet")
		restored := restoredServer(t, filepath.Join(dir, "restored"))
		const query = "select string_agg(i::text, ',' order by i) from done"
		theirs, mine := stock.MustSQL(t, "postgres", query)[0][0], restored.MustSQL(t, "postgres", query)[0][0]
		if mine != theirs || mine == "" {
			t.Errorf("step %d, inclusive %s: restored has %q, a stock server %q", c.step, c.inclusive, mine, theirs)
		}
		t.Logf("step %d, inclusive %s: %q", c.step, c.inclusive, mine)
	}
	checkTransactionTargets(t, n, ours)
}

// checkTransactionTargets checks that --xid resolves to the end of each record, and with --before to its start.
func checkTransactionTargets(t *testing.T, n *nodetest.Node, ours []xactEnd) {
	for _, x := range ours {
		xid := strconv.FormatUint(uint64(x.xid), 10)
		if got := lsn(t, n, "--xid", xid); got.LSN != x.end || x.commit == strings.Contains(got.Note, "rolled back") {
			t.Errorf("transaction %s: %s (%s), want %s", xid, got.LSN, got.Note, x.end)
		}
		if got := lsn(t, n, "--xid", xid, "--before"); got.LSN != x.start {
			t.Errorf("before transaction %s: %s, want %s", xid, got.LSN, x.start)
		}
	}
}

// Every kind of target, and how those fail that cannot be met.
func TestTargets(t *testing.T) {
	t.Parallel()
	s := newPrimary(t, map[string]string{"autovacuum": "off"})
	n := newNode(t)
	refused(t, n, 3, []string{"everpage attach"}, "lsn", "--time", "2026-01-01 00:00:00+00")
	first := position(t, s)
	attach(t, n, s)
	s.MustSQL(t, "postgres", "create table v (i int)")
	value := func(i int) (xid string) {
		return s.MustSQL(t, "postgres", fmt.Sprintf("begin; insert into v values (%d); select pg_current_xact_id(); commit", i))[0][0]
	}
	x1 := value(1)
	point := parseLSN(t, s.MustSQL(t, "postgres", "select pg_create_restore_point('between')")[0][0])
	value(2)
	s.MustSQL(t, "postgres", "select pg_create_restore_point('between')")
	big := s.MustSQL(t, "postgres", "begin; insert into v select 3 from generate_series(1, 500); select pg_current_xact_id(); commit")[0][0]
	late := s.MustSQL(t, "postgres", "begin; insert into v values (4); select pg_current_xact_id(); prepare transaction 'late'")[0][0]
	s.MustSQL(t, "postgres", "commit prepared 'late'")
	end := caughtUp(t, n, s)

	// restored is which values are there after a restore to a target and the commit of what is prepared there, and the LSN that it went to.
	restored := func(args ...string) (string, restoreResult) {
		t.Helper()
		dir := filepath.Join(t.TempDir(), "restored")
		var r restoreResult
		noError(t, n.JSON(t.Context(), &r, append([]string{"restore", dir, "--quiet"}, args...)...))
		server := restoredServer(t, dir)
		const query = "select coalesce(string_agg(distinct i::text, ',' order by i::text), 'none') from v"
		values := server.MustSQL(t, "postgres", query)[0][0]
		prepared, err := restoretest.CommitPrepared(t.Context(), server)
		noError(t, err)
		if len(prepared) > 0 {
			values += " then " + server.MustSQL(t, "postgres", query)[0][0]
		}
		return values, r
	}
	xid1 := lsn(t, n, "--xid", x1)
	for _, c := range []struct {
		args []string
		want string
	}{
		{[]string{"--name", "between"}, "1"},
		{[]string{"--xid", big, "--before"}, "1,2"},
		{[]string{"--lsn", xid1.LSN.String(), "--before"}, "none"},
		{[]string{"--lsn", (xid1.LSN + 3).String()}, "1"}, // inside the next record
		{[]string{"--xid", late, "--before"}, "1,2,3 then 1,2,3,4"},
		{nil, "1,2,3,4"},
	} {
		got, r := restored(c.args...)
		if got != c.want {
			t.Errorf("restore %s to %s has %s, want %s", strings.Join(c.args, " "), r.LSN, got, c.want)
		}
		if c.want == "1" && strconv.FormatUint(uint64(r.Last.XID), 10) != x1 {
			t.Errorf("restore %s says that %d was the last transaction, want %s", strings.Join(c.args, " "), r.Last.XID, x1)
		}
	}
	if got := lsn(t, n, "--name", "between"); got.LSN != point || !strings.Contains(got.Note, "2 restore points") {
		t.Errorf("the restore point is at %s (%s), want %s", got.LSN, got.Note, point)
	}
	if got := lsn(t, n, "--time", timeText(time.Now())); got.LSN < end || !strings.Contains(got.Note, "after the last commit") {
		t.Errorf("a time after the last commit is %s (%s)", got.LSN, got.Note)
	}

	absent := filepath.Join(t.TempDir(), "absent")
	for _, c := range []struct {
		code  int
		texts []string
		args  []string
	}{
		{2, []string{"at most one of --lsn, --time, --xid and --name"}, []string{"--xid", x1, "--name", "between"}},
		{2, []string{"--before requires a target"}, []string{"--before"}},
		{4, []string{"the start of that day"}, []string{"--time", "yesterday"}},
		{2, []string{"in the future"}, []string{"--time", "2199-01-01 00:00:00+00"}},
		{2, []string{"--time", "empty"}, []string{"--time", ""}},
		{2, nil, []string{"--lsn", "12"}},
		{2, []string{`invalid --xid "-1"`}, []string{"--xid", "-1"}},
		{3, []string{"4000000"}, []string{"--xid", "4000000"}},
		{3, []string{`"nowhere"`}, []string{"--name", "nowhere"}},
		{3, []string{"lineage 9"}, []string{"--branch", "9", "--lsn", end.String()}},
		{4, []string{"oldest readable"}, []string{"--lsn", first.String()}},
		{4, []string{"before the base backup"}, []string{"--time", "2001-01-01 00:00:00+00"}},
		{5, []string{"not readable yet"}, []string{"--lsn", (end + 1<<40).String(), "--timeout", "3s"}},
	} {
		refused(t, n, c.code, c.texts, append([]string{"restore", absent}, c.args...)...)
		if _, err := os.Stat(absent); !os.IsNotExist(err) {
			t.Fatalf("restore %s failed and wrote to its directory: %v", strings.Join(c.args, " "), err)
		}
	}
}

// noteAtTheEnd returns what Everpage says of a time that no commit follows.
func noteAtTheEnd(at, lastCommit time.Time) string {
	if at.Equal(lastCommit) {
		return "is the time of the last commit received"
	}
	return "is after the last commit received"
}
