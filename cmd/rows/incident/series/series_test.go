package series

import (
	"context"
	"slices"
	"strings"
	"testing"
	"time"

	"everpage/wal/pg"
)

const ms, second, minute = time.Millisecond, time.Second, time.Minute

// work is transactions at equal gaps. Its shape has words such as "+inserted", "-deleted" and "updated.column".
type work struct {
	role      role
	from, gap time.Duration
	count     int
	rows      int64
	shape     string
}

// script is a History in which a commit's XID is its index.
type script struct {
	commits  []Commit
	works    []*work // of each commit
	compared int
}

func newScript(works []work) *script {
	s := &script{}
	for i, w := range works {
		var writes []Write
		for word := range strings.FieldsSeq(w.shape) {
			table, _, _ := strings.Cut(word, ".")
			switch word[0] {
			case '+':
				writes = append(writes, Write{table[1:], Insert})
			case '-':
				writes = append(writes, Write{table[1:], Delete})
			default:
				writes = append(writes, Write{table, Update})
			}
		}
		for n := range w.count {
			at := time.Unix(0, 0).Add(w.from + time.Duration(n)*w.gap)
			s.commits = append(s.commits, Commit{XID: uint32(i), Time: at, Rows: w.rows, Writes: writes})
		}
	}
	slices.SortStableFunc(s.commits, func(a, b Commit) int { return a.Time.Compare(b.Time) })
	for i := range s.commits {
		c := &s.commits[i]
		s.works = append(s.works, &works[c.XID])
		c.XID = uint32(i)
		c.End = pg.LSN(i + 1)
	}
	return s
}

func (s *script) Next(_ context.Context, from Commit, d Direction) (commits []Commit, _ error) {
	for i := int(from.XID) + int(d); i >= 0 && i < len(s.commits) && len(commits) < 100; i += int(d) {
		commits = append(commits, s.commits[i])
	}
	return commits, nil
}

func (s *script) Columns(_ context.Context, commits []Commit) (columns [][]string, _ error) {
	for _, c := range commits {
		words := strings.Fields(s.works[c.XID].shape)
		columns = append(columns, slices.DeleteFunc(words, func(word string) bool { return !strings.Contains(word, ".") }))
	}
	s.compared += len(commits)
	return columns, nil
}

func (s *script) filter(keep func(*work) bool) []Commit {
	return slices.DeleteFunc(slices.Clone(s.commits), func(c Commit) bool { return !keep(s.works[c.XID]) })
}

// The seeds of each case are the first, the middle and the last transaction of its first work.
func TestFind(t *testing.T) {
	job := work{member, 0, 20 * ms, 60, 0, "t.status t.at +log"}
	views := work{unrelated, -2 * minute, 50 * ms, 6000, 0, "t.views t.at +log"}
	busy := work{unrelated, -minute, 2 * ms, 60_000, 0, "t.views"}
	batches := work{member, 0, minute, 8, 1000, "-t"}
	lastBatch := work{member, 8 * minute, 0, 1, 0, "-t"}
	for name, c := range map[string]struct {
		works   []work
		outcome Outcome
		leftOut int // groups
		open    bool
	}{
		"amid other columns":         {[]work{job, views}, Found, 1, false},
		"amid slower edits":          {[]work{job, {unrelated, -130 * second, 20 * second, 15, 0, job.shape}}, Found, 0, false},
		"all of the history":         {[]work{job}, Found, 0, true},
		"a stall":                    {[]work{job, views, {member, 10 * second, 20 * ms, 30, 0, job.shape}}, Found, 1, false},
		"a second run":               {[]work{job, {unrelated, minute, 20 * ms, 60, 0, job.shape}}, Found, 0, false},
		"several for a record":       {[]work{job, views, {companion, 5 * ms, 20 * ms, 60, 0, "+mails"}}, Found, 1, false},
		"another column":             {[]work{job, views, {companion, 5 * ms, 0, 1, 0, job.shape + " t.closed"}}, Found, 1, false},
		"from the odd one":           {[]work{{member, 5 * ms, 0, 1, 0, job.shape + " t.closed"}, job}, Found, 0, true},
		"an optional table":          {[]work{{member, 0, 20 * ms, 60, 0, "-a -b -c"}, {member, -20 * ms, 0, 1, 0, "-a -b -c +d"}}, Found, 0, true},
		"shared with requests":       {[]work{job, {unrelated, 5 * ms, 20 * ms, 60, 0, "+mails"}, {unrelated, -minute, second, 120, 0, "+mails"}}, Found, 1, false},
		"a long job in a busy table": {[]work{{member, 0, ms, 6000, 0, "t.status"}, busy}, Found, 1, false},
		"batches":                    {[]work{batches, lastBatch}, Found, 0, true},
		"from the last batch":        {[]work{lastBatch, batches}, Found, 0, true},
		"batches amid requests":      {[]work{batches, {unrelated, -30 * minute, 10 * second, 400, 0, "-t"}}, Found, 1, false},
		"a mass update":              {[]work{{unrelated, 0, 0, 1, 12_000, "t.a"}, {unrelated, -9 * minute, minute, 20, 100, "t.a"}}, Alone, 0, false},
		"alone in a busy table":      {[]work{{unrelated, 0, 0, 1, 0, "t.status"}, busy}, Alone, 0, false},
		"a busy application":         {[]work{busy}, Endless, 0, false},
	} {
		t.Run(name, func(t *testing.T) {
			h := newScript(c.works)
			seeds := h.filter(func(w *work) bool { return w == &c.works[0] })
			same := func(a, b Commit) bool { return a.XID == b.XID }
			for _, seed := range []Commit{seeds[0], seeds[len(seeds)/2], seeds[len(seeds)-1]} {
				h.compared = 0
				s, err := Find(t.Context(), h, seed)
				if err != nil {
					t.Fatal(err)
				}
				if s.Outcome != c.outcome || len(s.LeftOut) != c.leftOut || s.OpenEnd != c.open {
					t.Errorf("from %d: outcome %d, %d groups left out, open end: %t", seed.XID, s.Outcome, len(s.LeftOut), s.OpenEnd)
				}
				if want := h.filter(func(w *work) bool { return w.role == member }); !slices.EqualFunc(s.Members, want, same) {
					t.Errorf("from %d: %d members, want %d", seed.XID, len(s.Members), len(want))
				}
				if want := h.filter(func(w *work) bool { return w.role != unrelated }); !slices.EqualFunc(s.WithCompanions(), want, same) {
					t.Errorf("from %d: %d with companions, want %d", seed.XID, len(s.WithCompanions()), len(want))
				}
				if c.outcome != Found && h.compared > 2*nearCompared {
					t.Errorf("from %d: compared %d commits", seed.XID, h.compared)
				}
			}
		})
	}
}
