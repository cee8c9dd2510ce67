package bisect

import (
	"context"
	"slices"
	"testing"

	"everpage/deploy/test/randtest"
	"everpage/wal/pg"
)

// The commit that is found is one at which the answer changed, and few questions are asked.
func TestFind(t *testing.T) {
	r := randtest.New(t)
	for range 500 {
		commits := make([]Commit, 1+r.IntN(200))
		answers := make([]string, len(commits)+1)
		at := pg.LSN(100)
		for i := range commits {
			at += pg.LSN(1 + r.IntN(1000))
			commits[i] = Commit{XID: uint32(i), End: at}
			answers[i+1] = answers[i]
			if r.IntN(10) == 0 {
				answers[i+1] += "x"
			}
		}
		index := func(at pg.LSN) int { // of the commits that are seen
			n, _ := slices.BinarySearchFunc(commits, at+1, func(c Commit, at pg.LSN) int { return int(int64(c.End) - int64(at)) })
			return n
		}
		asked := 0
		h := History{
			Ask: func(_ context.Context, at pg.LSN) (string, error) { asked++; return answers[index(at)], nil },
			Around: func(_ context.Context, at pg.LSN) (before, after *Commit, err error) {
				if n := index(at); n > 0 {
					before = &commits[n-1]
				}
				if n := index(at); n < len(commits) {
					after = &commits[n]
				}
				return before, after, nil
			},
		}
		found, err := Find(t.Context(), h, 100, at+50)
		if same, ok := err.(*Same); ok {
			if answers[0] != answers[len(commits)] {
				t.Fatalf("the same at both ends: %q", same.Answer)
			}
			continue
		}
		if err != nil {
			t.Fatal(err)
		}
		if i := int(found.XID); answers[i] == answers[i+1] || answers[i] != found.Before || answers[i+1] != found.After {
			t.Fatalf("commit %d of %d: %q, then %q; found %+v", i, len(commits), answers[i], answers[i+1], found)
		}
		if asked > 30 {
			t.Fatalf("%d questions for %d commits", asked, len(commits))
		}
	}
}
