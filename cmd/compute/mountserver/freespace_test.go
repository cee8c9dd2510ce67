package mountserver

import (
	"testing"
	"time"

	"everpage/wal/pg"
)

func TestWhenFreeSpaceIsDue(t *testing.T) {
	start := time.Now()
	p := freeSpacePublisher{checkPoint: 1, restUntil: start.Add(time.Second), repeatAt: start.Add(time.Hour)}
	for _, c := range []struct {
		name       string
		checkPoint pg.LSN
		state      pg.DBState
		after      time.Duration
		want       bool
	}{
		{"no checkpoint", 1, pg.DBInProduction, time.Minute, false},
		{"checkpoint", 2, pg.DBInProduction, time.Minute, true},
		{"early checkpoint", 2, pg.DBInProduction, 0, false},
		{"early shutdown", 2, pg.DBShutdowned, 0, true},
		{"still shut down", 1, pg.DBShutdowned, time.Minute, false},
		{"refresh", 1, pg.DBInProduction, 2 * time.Hour, true},
	} {
		if got := p.due(pg.ControlFile{CheckPoint: c.checkPoint, State: c.state}, start.Add(c.after)); got != c.want {
			t.Errorf("%s: got %v, want %v", c.name, got, c.want)
		}
	}
}
