package duty

import (
	"context"
	"errors"
	"log/slog"
	"strings"
	"testing"
	"testing/synctest"
	"time"
)

func TestFailureBecomesFault(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var log strings.Builder
		b, start := Board{Log: slog.New(slog.NewTextHandler(&log, nil))}, time.Now()
		b.Report(Trim, "", nil)
		b.Report(Trim, "", errors.New("first"))
		if s := b.List()[0]; s.Err == nil || s.Fault() {
			t.Errorf("after one failure: %+v", s)
		}
		<-time.After(Grace)
		b.Report(Trim, "", WithRemedy(errors.New("second"), "a remedy"))
		b.Report(Trim, "", context.Canceled)
		if s := b.List()[0]; !s.Fault() || s.Cause() != "second" || s.Remedy() != "a remedy" || !s.LastSuccess.Equal(start) {
			t.Errorf("after the grace period: %+v", s)
		}
		if strings.Count(log.String(), "\n") != 1 {
			t.Errorf("want one line in the log:\n%s", &log)
		}
		b.Report(Trim, "", nil)
		b.Report(Trim, "", errors.New("third"))
		if s := b.List()[0]; s.Fault() {
			t.Errorf("a success did not restart the grace period: %+v", s)
		}
		b.Report(Branch, "dev", nil)
		b.Retain(Trim, func(string) bool { return false })
		if list := b.List(); len(list) != 1 || list[0].Kind != Branch {
			t.Errorf("after Retain: %+v", list)
		}
	})
}

// Every source calls Retain several times a second, usually for a kind of which it has no duty.
func TestRetainDoesNotCopyOtherKinds(t *testing.T) {
	var b Board
	b.Report(Trim, "", nil)
	if n := testing.AllocsPerRun(100, func() { b.Retain(Slots, func(string) bool { return false }) }); n > 0 || len(b.List()) != 1 {
		t.Errorf("%v allocations; duties: %v", n, b.List())
	}
}
