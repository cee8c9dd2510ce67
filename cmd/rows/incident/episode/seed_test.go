package episode

import (
	"context"
	"slices"
	"strings"
	"testing"
	"time"

	"everpage/wal/pg"
)

// work is transactions at equal gaps. Its shape has words such as "+inserted", "-deleted" and "updated.column".
type work struct {
	role      role
	from, gap time.Duration
	count     int
	rows      int64
	shape     string
}

// schedule is a Neighborhood in which a commit's XID is its index.
type schedule struct {
	commits  []*Transaction
	works    []*work // of each commit
	compared int
}

func newSchedule(works []work) *schedule {
	s := &schedule{}
	for i, w := range works {
		var writes []Effect
		for word := range strings.FieldsSeq(w.shape) {
			table, _, _ := strings.Cut(word, ".")
			switch word[0] {
			case '+':
				writes = append(writes, does(Insert, table[1:], max(1, w.rows)))
			case '-':
				writes = append(writes, does(Delete, table[1:], max(1, w.rows)))
			default:
				writes = append(writes, does(Update, table, max(1, w.rows)))
			}
		}
		for n := range w.count {
			at := time.Unix(0, 0).Add(w.from + time.Duration(n)*w.gap)
			s.commits = append(s.commits, &Transaction{XID: uint32(i), Time: at, Effects: writes})
		}
	}
	slices.SortStableFunc(s.commits, func(a, b *Transaction) int { return a.Time.Compare(b.Time) })
	for i := range s.commits {
		c := s.commits[i]
		s.works = append(s.works, &works[c.XID])
		c.XID = uint32(i)
		c.Start = pg.LSN(i)
		c.End = pg.LSN(i + 1)
	}
	return s
}

func (s *schedule) Next(_ context.Context, from *Transaction, d Direction) (commits []*Transaction, _ error) {
	for i := int(from.XID) + int(d); i >= 0 && i < len(s.commits) && len(commits) < 100; i += int(d) {
		commits = append(commits, s.commits[i])
	}
	return commits, nil
}

func (s *schedule) Examine(_ context.Context, commits []*Transaction) ([]Detail, error) {
	details := make([]Detail, len(commits))
	for i, c := range commits {
		for word := range strings.FieldsSeq(s.works[c.XID].shape) {
			if table, column, ok := strings.Cut(word, "."); ok {
				details[i].Columns = append(details[i].Columns, Column{table, column})
			}
		}
	}
	s.compared += len(commits)
	return details, nil
}

func (s *schedule) filter(keep func(*work) bool) []*Transaction {
	return slices.DeleteFunc(slices.Clone(s.commits), func(c *Transaction) bool { return !keep(s.works[c.XID]) })
}

// The seeds of each case are the first, the middle and the last transaction of its first work.
func TestJobOf(t *testing.T) {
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
			h := newSchedule(c.works)
			seeds := h.filter(func(w *work) bool { return w == &c.works[0] })
			same := func(a, b *Transaction) bool { return a.XID == b.XID }
			for _, seed := range []*Transaction{seeds[0], seeds[len(seeds)/2], seeds[len(seeds)-1]} {
				h.compared = 0
				s, err := JobOf(t.Context(), h, seed)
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
				if c.outcome != Found && h.compared > 2*nearExamined {
					t.Errorf("from %d: compared %d commits", seed.XID, h.compared)
				}
			}
		})
	}
}
