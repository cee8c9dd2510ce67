package ratelog

import (
	"bytes"
	"log/slog"
	"strings"
	"testing"
	"testing/synctest"
	"time"
)

// TestLogIsBounded: whoever is refused ten times a second for an hour costs some hundred lines. The log still says how often it was.
func TestLogIsBounded(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var out bytes.Buffer
		log := New(slog.New(slog.NewTextHandler(&out, nil))).With("part", "audit")
		const calls = 3600 * 10
		for range calls {
			log.With("from", "10.0.0.1").Warn("refused")
			time.Sleep(100 * time.Millisecond)
		}
		time.Sleep(countedFor)
		synctest.Wait()
		told, sums := 0, 0
		for line := range strings.Lines(out.String()) {
			if !strings.Contains(line, "part=audit from=10.0.0.1") {
				t.Fatalf("a line does not say who it was: %s", line)
			}
			told++
			if _, n, ok := strings.Cut(line, "and_others="); ok {
				others := 0
				for _, c := range strings.Fields(n)[0] {
					others = 10*others + int(c-'0')
				}
				told, sums = told+others, sums+1
			}
		}
		if told != calls || sums < 55 || sums > 61 {
			t.Errorf("the log tells of %d calls, in %d sums; there were %d", told, sums, calls)
		}
		if n := strings.Count(out.String(), "\n"); n > 500 {
			t.Errorf("%d lines for an hour of refused calls", n)
		}
	})
}

// TestQuietLogIsWhole: a few lines now and then are all written, at once.
func TestQuietLogIsWhole(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var out bytes.Buffer
		log := New(slog.New(slog.NewTextHandler(&out, nil)))
		for n := 1; n <= 100; n++ {
			log.Warn("refused", "n", n)
			if got := strings.Count(out.String(), "\n"); got != n {
				t.Fatalf("%d lines after %d calls", got, n)
			}
			time.Sleep(lineEvery)
		}
	})
}
