package named

import (
	"os"
	"path/filepath"
	"testing"

	"everpage/cmd/node/internal/ackmark"
	"everpage/wal"
	"everpage/wal/pg"
	"everpage/wal/waltest"
)

func flipByte(path string, offset int) error {
	b, err := os.ReadFile(path)
	if err != nil {
		return err
	}
	b[offset]++
	return os.WriteFile(path, b, 0o600)
}

// A node votes only while it has all that it has acknowledged, and again once it has received what it lost.
func TestVoteAfterDamage(t *testing.T) {
	w := waltest.New(waltest.Options{})
	var ends []pg.LSN
	for range 25 { // three segments
		_, end := w.Filler(100_000)
		ends = append(ends, end)
	}
	acknowledged := ends[23]
	type outcome int
	const (
		votes outcome = iota
		needsWAL
		needsVersions
		abstains
	)
	for name, c := range map[string]struct {
		want   outcome
		stored pg.LSN
		damage func(files []string) error // the segments, then the mark
	}{
		"torn unacknowledged record":    {votes, 0, func(f []string) error { return os.Truncate(f[2], 350_000) }},
		"spool of an earlier release":   {votes, 0, func(f []string) error { return os.Remove(f[3]) }},
		"bad byte in ingested WAL":      {votes, ends[22], func(f []string) error { return flipByte(f[2], 50_000) }},
		"bad byte in the last segment":  {needsWAL, 0, func(f []string) error { return flipByte(f[2], 50_000) }},
		"bad byte in the first segment": {needsWAL, ends[1], func(f []string) error { return flipByte(f[0], 500_000) }},
		"bad segment header":            {needsWAL, 0, func(f []string) error { return flipByte(f[1], 0) }},
		"truncated segment":             {needsWAL, 0, func(f []string) error { return os.Truncate(f[1], 50_000) }},
		"lost last segment":             {needsWAL, 0, func(f []string) error { return os.Remove(f[2]) }},
		"lost middle segment":           {needsWAL, 0, func(f []string) error { return os.Remove(f[1]) }},
		"lost directory":                {needsWAL, ends[12], func(f []string) error { return os.RemoveAll(filepath.Dir(f[0])) }},
		"lost first segment":            {needsVersions, 0, func(f []string) error { return os.Remove(f[0]) }},
		"corrupt mark":                  {abstains, 0, func(f []string) error { return flipByte(f[3], 6) }},
	} {
		t.Run(name, func(t *testing.T) {
			must := func(err error) {
				t.Helper()
				if err != nil {
					t.Fatal(err)
				}
			}
			dir, stored, o := t.TempDir(), pg.LSN(0), w.Options()
			start := func() *epochLog {
				mark, err := ackmark.Read(filepath.Join(dir, marksDir, "epoch"))
				must(err)
				return &epochLog{begin: w.Base(), mark: mark, stored: func() pg.LSN { return stored }, options: wal.SpoolOptions{
					Dir: filepath.Join(dir, walDir, "epoch"), SegmentSize: o.SegmentSize, Major: o.Major, SystemID: o.SystemID,
					History: wal.History{Timeline: o.Timeline},
				}}
			}
			l := start()
			receive := func(end pg.LSN) *wal.Spool {
				spool, next, err := l.open()
				must(err)
				must(spool.Append(next, w.Bytes()[next-w.Base():end-w.Base()]))
				return spool
			}
			for _, end := range []pg.LSN{ends[0], acknowledged} {
				_, err := l.syncAndMark(receive(end))
				must(err)
			}
			receive(ends[24])
			l.close()
			segments, _ := filepath.Glob(filepath.Join(l.options.Dir, "*"))
			must(c.damage(append(segments, l.mark.Path())))

			check := func(when string, want bool) {
				t.Helper()
				if end, err := l.vote(); (err == nil) != want || (want && end < acknowledged) {
					t.Fatalf("%s: vote %s, error %v; it has acknowledged %s", when, end, err, acknowledged)
				}
			}
			for range 2 { // the first start truncates the damaged WAL
				l.close()
				l, stored = start(), c.stored
				check("after a restart", c.want == votes)
			}
			defer l.close()
			if c.want == needsVersions {
				stored = ends[12]
			}
			receive(ends[24])
			check("after the repair", c.want != abstains)
		})
	}
}
