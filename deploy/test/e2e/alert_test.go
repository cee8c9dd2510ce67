package e2e

import (
	"fmt"
	"net/http"
	"path/filepath"
	"regexp"
	"strings"
	"testing"
	"time"

	"everpage/deploy/test/nodetest"
)

// The counter of the alert leaves out a nightly job from its second night on, but no accident beside it. That also holds
// for the transactions that a node had yet to judge when it stopped.
func TestAlertLeavesOutRoutine_Slow(t *testing.T) {
	s := newPrimary(t, map[string]string{"autovacuum": "off"})
	s.MustSQL(t, "postgres", "create table scores as select generate_series(1, 2000) n", "create table orders as table scores", "create table staging ()")
	noError(t, s.ShiftClock(t.Context(), -30*time.Hour))
	address := fmt.Sprint("127.0.0.1:", freePort(t))
	const fast = "EVERPAGE_TEST_SPEEDUP=100"
	n := nodetest.New(t, nodetest.Config{Binary: everpage, Data: filepath.Join(t.TempDir(), "node"), Args: []string{"--http", address}, Env: []string{fast}})
	attach(t, n, s)
	s.MustSQL(t, "postgres", "insert into orders values (0)")
	night := func(offset time.Duration) {
		noError(t, s.ShiftClock(t.Context(), offset))
		s.MustSQL(t, "postgres", "update scores set n = n + 1", "truncate staging")
	}
	expect := func(want string) {
		t.Helper()
		caughtUp(t, n, s)
		var text string
		eventually(t, "the verdicts", func() (bool, string) {
			text = ask(t, address, "/metrics", http.StatusOK, "")
			return strings.Contains(text, "\neverpage_unjudged_destructive_transactions 0\n"), n.Log()
		})
		var counts []string
		for _, m := range regexp.MustCompile(`everpage_unusual_destructive_transactions_total{kind="(\w+)"} (\d+)`).FindAllStringSubmatch(text, -1) {
			counts = append(counts, m[1]+" "+m[2])
		}
		if got := strings.Join(counts, ", "); got != want {
			t.Fatalf("the counters are %s, want %s\n%s", got, want, n.Log())
		}
	}
	night(-24 * time.Hour)
	expect("drop 0, mass_change 1, truncate 1")

	// With its real timers, the node judges nothing in its first minute.
	noError(t, n.Stop())
	night(0)
	s.MustSQL(t, "postgres", "delete from orders")
	n.SetBinary(everpage)
	noError(t, n.StartAgain(t.Context()))
	caughtUp(t, n, s)
	noError(t, n.Stop())
	n.SetBinary(everpage, fast)
	noError(t, n.StartAgain(t.Context()))
	expect("drop 0, mass_change 1, truncate 0")

	s.MustSQL(t, "postgres", "drop table scores")
	expect("drop 1, mass_change 1, truncate 0")
}
