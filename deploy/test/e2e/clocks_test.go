package e2e

import (
	"errors"
	"io/fs"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"
)

// The primary commits once with its clock a year ahead. Later times mean their moments, and retention goes on.
func TestOneCommitInTheFuture_Slow(t *testing.T) {
	t.Parallel()
	shortenTimers(t)
	n := newNode(t)
	s := newPrimary(t, map[string]string{"autovacuum": "off"})
	value := func(sql string) string { return s.MustSQL(t, "postgres", sql)[0][0] }
	shift := func(offset time.Duration) {
		noError(t, s.ShiftClock(t.Context(), offset))
	}
	before := func(xid string) string { return lsn(t, n, "--xid", xid, "--before").LSN.String() }
	attach(t, n, s)
	s.MustSQL(t, "postgres", "create table t (id int primary key)")
	shift(365 * 24 * time.Hour)
	misdated := value("select txid_current()")
	shift(0)
	unclear := value("select now()")
	good := value("with i as (insert into t select generate_series(1, 500)) select txid_current()")
	moment := value("select now()")
	accident := value("with d as (delete from t) select txid_current()")
	end := caughtUp(t, n, s)

	if got := lsn(t, n, "--time", moment).LSN.String(); got != before(accident) {
		t.Errorf("a time after the correction means %s, want %s", got, before(accident))
	}
	refused(t, n, 2, []string{"clock", before(misdated), before(good)}, "lsn", "--time", unclear)
	if out := n.Must(t, "changes", "t", "--from", moment); !strings.Contains(out, "500 deleted") || strings.Contains(out, "inserted") {
		t.Errorf("the changes after the correction:\n%s", out)
	}
	eventually(t, "doctor names the jump", func() (bool, string) {
		out := n.Run(t.Context(), "doctor").Stdout
		return strings.Contains(out, "was set back from"), out
	})

	n.Must(t, "retention", "set", "1s", "--yes")
	eventually(t, "the horizon passes the misdated commit", func() (bool, string) {
		value("select txid_current()")
		n.Must(t, "gc")
		return n.Run(t.Context(), "lsn", "--lsn", end.String()).Code == 4, n.Must(t, "retention", "show")
	})
	n.Must(t, "retention", "set", "forever")
	value("select txid_current()")
	moment = value("select now()")
	last := value("select txid_current()")
	if got := lsn(t, n, "--time", moment).LSN.String(); got != before(last) {
		t.Errorf("once the misdated commit has expired, a time means %s, want %s", got, before(last))
	}
	refused(t, n, 4, nil, "lsn", "--time", unclear)
}

// Garbage that the store has dated a day ahead is collected. That moves the cutoff there, and uploads still go on.
func TestCutoffInTheFuture_Slow(t *testing.T) {
	t.Parallel()
	dir := t.TempDir()
	n := newNode(t, "--store", "file://"+dir)
	s := shopPrimary(t, n)
	n.Must(t, "backup", "now")
	garbage, tomorrow := filepath.Join(dir, "layers", "1", "00000001-0123456789abcdef0123456789abcdef-0123456789ab"), time.Now().Add(24*time.Hour)
	noError(t, errors.Join(os.WriteFile(garbage, []byte("x"), 0o600), os.Chtimes(garbage, tomorrow, tomorrow)))
	n.Must(t, "gc")
	if _, err := os.Stat(garbage); !errors.Is(err, fs.ErrNotExist) {
		t.Errorf("the misdated garbage was not collected: %v", err)
	}
	noError(t, errors.Join(n.Stop(), n.StartAgain(t.Context())))
	s.MustSQL(t, "shop", "insert into orders values (1)")
	caughtUp(t, n, s)
	n.Must(t, "backup", "now")
	n.Must(t, "verify")
}
