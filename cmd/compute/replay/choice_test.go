package replay

import (
	"fmt"
	"strings"
	"testing"
	"time"

	"everpage/deploy/test/pgtest"
	"everpage/wal"
	"everpage/wal/pg"
)

func TestContenders(t *testing.T) {
	at := func(second int64) time.Time { return time.Unix(second, 0) }
	root := wal.History{Timeline: 1}
	child := func(tli pg.TimelineID, fork pg.LSN) wal.History {
		return wal.History{Timeline: tli, Parents: []wal.HistoryEntry{{Timeline: 1, Switch: fork}}}
	}
	committed := func(h wal.History, end pg.LSN, second int64) tip {
		return tip{History: h, end: Position{LSN: end, Timeline: h.Timeline}, lastCommit: at(second), searched: true}
	}
	idle := func(tli pg.TimelineID, fork pg.LSN) tip {
		return tip{History: child(tli, fork), end: Position{LSN: fork, Timeline: 1}, searched: true}
	}
	backup := func(tli pg.TimelineID, end pg.LSN, second int64) Outline {
		return Outline{End: Position{LSN: end, Timeline: tli}, Time: at(second)}
	}
	unsearched := tip{History: child(2, 100), end: Position{LSN: 900, Timeline: 2}}
	first := backup(1, 50, 1)
	for name, c := range map[string]struct {
		tips   []tip
		second Outline
		want   string
	}{
		"both have commits":          {[]tip{committed(root, 200, 9), committed(child(2, 100), 300, 5)}, first, "[1 2]"},
		"a later backup of the old":  {[]tip{committed(root, 200, 9), committed(child(2, 100), 300, 5)}, backup(1, 150, 7), "[1]"},
		"a later backup of the new":  {[]tip{committed(root, 200, 5), committed(child(2, 100), 300, 9)}, backup(2, 150, 7), "[2]"},
		"a commit after that backup": {[]tip{committed(root, 200, 9), committed(child(2, 100), 300, 8)}, backup(1, 150, 7), "[1 2]"},
		"an unknown last commit":     {[]tip{committed(root, 200, 9), unsearched}, backup(1, 150, 7), "[1 2]"},
		"a restore without commits":  {[]tip{committed(root, 200, 9), idle(2, 100)}, first, "[1]"},
		"a promotion that was tried": {[]tip{idle(2, 100), committed(child(3, 100), 300, 9)}, first, "[3]"},
		"the same commits":           {[]tip{idle(2, 100), idle(3, 100)}, first, "[3]"},
		"an earlier fork":            {[]tip{idle(2, 200), committed(child(3, 100), 300, 9)}, first, "[2 3]"},
	} {
		var got []pg.TimelineID
		for _, left := range contenders(c.tips, []Outline{first, c.second}) {
			got = append(got, left.Timeline)
		}
		if fmt.Sprint(got) != c.want {
			t.Errorf("%s: got timelines %v, want %s", name, got, c.want)
		}
	}
}

// testRestore promotes a standby that archives, and commits one row on it.
func (p site) testRestore() {
	s := must(p.Standby(p.Context(), "test", pgtest.Config{}))
	defer s.Close()
	p.ok(s.WaitReplayed(p.Context(), must(p.CurrentLSN(p.Context()))))
	s.MustSQL(p.T, "postgres", "select pg_promote()")
	site{p.T, s, p.dir}.commit("insert into t values (0)")
}

func TestCompetingTimelines_Slow(t *testing.T) {
	p := newSite(t, 0)
	p.insert()
	shared := must(pg.ParseLSN(must(p.CurrentLSN(t.Context()))))
	p.testRestore()
	p.expect(Options{}, 1001, "") // it looks like a failover
	for range 5 {
		p.insert()
	}
	last := p.sql("select to_char(now() at time zone 'UTC', 'YYYY-MM-DD')")[0][0]
	_, err := p.start(Options{})
	if got := fmt.Sprint(err); !strings.Contains(got, "competing timelines") || strings.Count(got, "last commit at "+last[:4]) != 2 {
		t.Errorf("both timelines should be listed: %v", err)
	}
	p.expect(Options{Timeline: 1}, 6000, "")
	p.expect(Options{Timeline: 2}, 1001, "")
	p.expect(Options{To: Target{LSN: shared}}, 1000, "")
	p.expect(Options{Primary: p.URI("postgres")}, 6000, "")

	// Production does not know the archive's timeline 2, and takes the same number.
	p.sql("alter system set archive_command = 'true'")
	p.failOver()
	p.expect(Options{Primary: p.URI("postgres")}, -1, "is not the primary's")
}
