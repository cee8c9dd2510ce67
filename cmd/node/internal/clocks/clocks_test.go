package clocks

import (
	"math/rand/v2"
	"path/filepath"
	"slices"
	"testing"
	"time"

	"github.com/cockroachdb/pebble/v2/vfs"

	"everpage/chunk"
	"everpage/cluster/fsm"
	"everpage/deploy/test/randtest"
	"everpage/redo"
	"everpage/wal/pg"
)

const (
	hour = time.Hour
	day  = 24 * hour
	year = 365 * day
)

func must(t *testing.T, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}

// primary writes a commit index. Commit i, counted from 1, has that XID and starts at LSN spacing*i.
type primary struct {
	t       *testing.T
	store   *chunk.Store
	writer  *chunk.Writer
	commits uint32
}

const spacing = 100_000

func newPrimary(t *testing.T) *primary {
	store, err := chunk.Open(chunk.Options{Dir: "store", FS: vfs.NewMem(), Redoer: redo.Redoer{Major: 15}, ReserveBytes: -1})
	must(t, err)
	writer, err := store.Writer(1)
	must(t, err)
	must(t, writer.Commit(chunk.Progress{Start: 400, Consistent: 500, Readable: 500, Resume: 500}))
	t.Cleanup(func() {
		writer.Close()
		store.Close()
	})
	return &primary{t: t, store: store, writer: writer}
}

func (p *primary) commit(at time.Time) {
	p.commits++
	start := spacing * pg.LSN(p.commits)
	must(p.t, p.writer.Transaction(redo.TransactionEnd{Commit: true, XID: p.commits, Time: pg.TimestampOf(at)}, start, start+40))
	must(p.t, p.writer.Commit(chunk.Progress{Start: 400, Consistent: 500, Readable: start + 40, Resume: start + 40}))
}

func (p *primary) history() *History {
	h, err := HistoryOf(p.t.Context(), p.store, 1)
	must(p.t, err)
	return h
}

// following returns the commits that follow the places of a time, with 0 for the end of the history.
func (p *primary) following(at, began time.Time) (xids []uint32) {
	places, err := p.history().Places(pg.TimestampOf(at), pg.TimestampOf(began))
	must(p.t, err)
	for _, place := range places {
		if place.After == nil {
			xids = append(xids, 0)
		} else {
			xids = append(xids, place.After.XID)
		}
	}
	return xids
}

func TestPlaces(t *testing.T) {
	const far = 500_000 // all times are in minutes, and the present is 1000
	start := time.Now().Add(-1000 * time.Minute)
	minute := func(m int) time.Time { return start.Add(time.Duration(m) * time.Minute) }
	for name, c := range map[string]struct {
		began   int
		commits []int
		want    map[int][]uint32
	}{
		"no commits":         {want: map[int][]uint32{-1: nil, 5: {0}}},
		"in order":           {commits: []int{10, 20}, want: map[int][]uint32{-1: nil, 5: {1}, 10: {2}, 20: {0}}},
		"one in the future":  {commits: []int{10, far, 20, 30}, want: map[int][]uint32{5: {1}, 15: {2, 3}, 25: {4}, 35: {0}}},
		"first in future":    {commits: []int{far, 20, 30}, want: map[int][]uint32{15: {1, 2}, 25: {3}}},
		"two steps ahead":    {commits: []int{10, 2000, far, 20, 30}, want: map[int][]uint32{15: {2, 4}, 25: {5}}},
		"twice ahead":        {commits: []int{10, far, 20, 30, far, 40, 50}, want: map[int][]uint32{25: {4}, 45: {7}}},
		"one in the past":    {commits: []int{10, 20, -far, 30, 40}, want: map[int][]uint32{-1: nil, 15: {2}, 25: {3, 4}, 35: {5}}},
		"set back":           {commits: []int{10, 20, 30, 40, 22, 32, 42, 52}, want: map[int][]uint32{15: {2}, 25: {3, 6}, 45: {8}}},
		"still behind":       {commits: []int{10, 20, 30, 12}, want: map[int][]uint32{5: {1}, 25: {3, 0}, 35: {0}}},
		"ahead for a while":  {commits: []int{10, 71, 90, 110, 51, 65, 85, 120}, want: map[int][]uint32{60: {6}, 80: {3, 7}, 115: {8}}},
		"misdated beginning": {began: far, commits: []int{far + 1, 20, 30}, want: map[int][]uint32{15: nil, 25: {3}}},
	} {
		p := newPrimary(t)
		for _, m := range c.commits {
			p.commit(minute(m))
		}
		for m, want := range c.want {
			if got := p.following(minute(m), minute(c.began)); !slices.Equal(got, want) {
				t.Errorf("%s: minute %d precedes the commits %v, want %v", name, m, got, want)
			}
		}
	}
}

// After a commit in the future, commits that are slightly out of order are searched as PostgreSQL would.
func TestDisorderWithinTolerance(t *testing.T) {
	rng := rand.New(rand.NewPCG(randtest.Seed(t), 1))
	p := newPrimary(t)
	start := time.Now().Add(-day).Truncate(time.Second)
	p.commit(start.Add(year))
	var times []time.Time
	for i := range 300 {
		times = append(times, start.Add(time.Duration(i+rng.IntN(10))*time.Second))
		p.commit(times[i])
	}
	for second := 10; second < 299; second++ {
		at := start.Add(time.Duration(second) * time.Second)
		want := uint32(2 + slices.IndexFunc(times, at.Before))
		if got := p.following(at, start); !slices.Equal(got, []uint32{want}) {
			t.Fatalf("second %d precedes the commits %v, want %d", second, got, want)
		}
	}
}

// machine is a node whose time passes on request.
type machine struct {
	*Journal
	now   time.Time     // the true time
	wrong time.Duration // what its clock adds
}

func newMachine(t *testing.T) *machine {
	m := &machine{now: time.Date(2020, 1, 1, 0, 0, 0, 0, time.UTC)}
	m.start(filepath.Join(t.TempDir(), "journal"))
	return m
}

func (m *machine) start(path string) {
	m.Journal = OpenJournal(path)
	m.wall = func() time.Time { return m.now.Add(m.wrong) }
}

func (m *machine) pass(d time.Duration) {
	m.now = m.now.Add(d)
	m.ticked = m.ticked.Add(-d)
}

// With a commit each hour and a retention of a day, no jump expires a commit early, or keeps one for long.
func TestRetentionAcrossJumps(t *testing.T) {
	for name, c := range map[string]struct {
		primary, node time.Duration
		from, until   int // the hours in which the clocks are wrong
		upgraded      int // the hour in which the journal begins
	}{
		"right":                  {},
		"one in the future":      {primary: year, from: 30, until: 31},
		"before the journal":     {primary: year, from: 30, until: 31, upgraded: 50},
		"primary stays ahead":    {primary: year, from: 30, until: 999},
		"primary stays behind":   {primary: -year, from: 30, until: 999},
		"primary behind awhile":  {primary: -year, from: 30, until: 70},
		"primary began behind":   {primary: -year, until: 10},
		"node ahead":             {node: year, from: 30, until: 999},
		"node behind":            {node: -year, from: 30, until: 999},
		"both ahead":             {primary: year, node: year, from: 30, until: 40},
		"both, after an upgrade": {primary: year, node: year, from: 30, until: 40, upgraded: 28},
		"both behind":            {primary: -year, node: -year, from: 30, until: 70},
	} {
		t.Run(name, func(t *testing.T) {
			p := newPrimary(t)
			m := newMachine(t)
			observe := func(imported bool) {
				w := &Watcher{Journal: m.Journal, Store: p.store}
				w.observe(&fsm.State{Main: 1, Branches: []fsm.Branch{{Number: 1, Imported: imported}}})
			}
			if c.upgraded == 0 {
				observe(false)
			}
			retained := 0
			for now := 1; now <= 120; now++ {
				m.pass(hour)
				if now%30 == 0 && now > c.upgraded {
					must(t, m.save())
					m.start(m.path)
				}
				newest := m.now
				m.wrong = 0
				if c.from <= now && now < c.until {
					newest = m.now.Add(c.primary)
					m.wrong = c.node
				}
				p.commit(newest)
				if now < c.upgraded {
					continue
				}
				observe(true)
				if m.wall().Before(newest) {
					newest = m.wall()
				}
				first, ok, err := m.FirstRetained(p.history(), 1, newest, day)
				must(t, err)
				if !ok || int(first.XID) > max(1, now-23) {
					t.Fatalf("in hour %d, the history begins with the commit of hour %d (%t)", now, first.XID, ok)
				}
				retained = max(retained, int(first.XID))
				if retained < now-50 || (now == 120 && retained < now-25) {
					t.Fatalf("in hour %d, the commit of hour %d is still retained", now, retained)
				}
			}
			m.pass(2 * day)
			if first, _, err := m.FirstRetained(p.history(), 1, m.wall(), day); err != nil || first.XID == 0 || first.XID > 120-23 {
				t.Errorf("while the primary is down, the history expires up to hour %d: %v", first.XID, err)
			}
		})
	}
}

func TestBranchOutlivesAJump(t *testing.T) {
	for name, c := range map[string]struct{ atCreation, afterwards time.Duration }{
		"right": {}, "jumps ahead": {afterwards: year}, "was behind": {atCreation: -year},
	} {
		m := newMachine(t)
		m.tick()
		m.wrong = c.atCreation
		m.tick()
		m.pass(hour)
		m.tick()
		made := m.wall()
		m.Lineages = map[uint32][]arrival{7: {{Uptime: m.Uptime}}}
		m.wrong = c.afterwards
		for hours := 1; hours < 30; hours++ {
			m.pass(hour)
			if got := m.Outlived(7, made, made.Add(day)); (got && hours < 24) || (!got && hours > 25) {
				t.Errorf("%s: after %d hours, the branch has outlived a day: %t", name, hours, got)
			}
		}
	}
}

func TestJournalStaysSmallAndPrecise(t *testing.T) {
	var list []arrival
	for now := hour; now <= year; now += hour {
		list = thin(append(list, arrival{now, pg.LSN(now)}), now)
	}
	if len(list) > 1000 {
		t.Errorf("a year takes %d entries", len(list))
	}
	for age := day; age < year; age += day {
		if off := year - age - time.Duration(arrivedBy(list, year-age)); off > hour+age/precision {
			t.Errorf("an age of %s is off by %s", age, off)
		}
	}
}

func TestCommitAge(t *testing.T) {
	for name, c := range map[string]struct{ dated, want time.Duration }{
		"on time":          {0, time.Hour},
		"received late":    {-2 * time.Hour, 3 * time.Hour},
		"a clock behind":   {-year, time.Hour},
		"a clock is ahead": {year, time.Hour},
	} {
		p := newPrimary(t)
		m := newMachine(t)
		p.commit(m.now.Add(-5 * time.Hour))
		p.commit(m.now.Add(c.dated))
		w := &Watcher{Journal: m.Journal, Store: p.store}
		w.observe(&fsm.State{Main: 1, Branches: []fsm.Branch{{Number: 1, Imported: true}}})
		m.pass(time.Hour)
		commit, _, err := p.store.CommitOfXID(1, 2)
		must(t, err)
		if got := m.CommitAge(p.store, 1, commit, m.now).Round(time.Hour); got != c.want {
			t.Errorf("%s: the age is %s, want %s", name, got, c.want)
		}
	}
}
