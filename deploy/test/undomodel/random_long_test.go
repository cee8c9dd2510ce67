//go:build long

package undomodel

import (
	"flag"
	"fmt"
	"os/exec"
	"strings"
	"testing"

	"everpage/deploy/test/pgtest"
	"everpage/deploy/test/randtest"
)

var (
	major     = flag.Int("model-major", pgtest.DefaultMajor, "major version of PostgreSQL")
	histories = flag.Int("model-histories", 340, "number of histories")
	shrunk    = flag.Int("model-shrink", 3, "number of faults to shrink")
	binary    = flag.String("model-binary", "", "everpage to test, such as that of an earlier release; empty: it is built")
)

const batchSize = 24

// tally counts first recoveries.
type tally struct{ All, WithConflict, Unobstructed, NeedlessConflict int }

func (c *tally) add(r *result) {
	c.All++
	if r.conflict {
		c.WithConflict++
	}
	if r.unobstructed {
		c.Unobstructed++
	}
	if r.unobstructed && r.conflict {
		c.NeedlessConflict++
	}
}

func TestRandomHistories(t *testing.T) {
	random := randtest.New(t)
	s := newServer(t, *major, *binary)
	var all, plain tally
	faults := 0
	for all.All < *histories {
		generated := Generate(random, batchSize)
		for i, r := range s.run(generated) {
			all.add(r)
			if r.plain {
				plain.add(r)
			}
			if r.refusal != "" {
				t.Logf("history %d: %s", all.All, r.refusal)
			}
			if r.last.Fault == "" {
				continue
			}
			faults++
			script := r.script.String() + "-- " + r.last.Fault
			if faults <= *shrunk {
				script = s.shrink(generated[i])
			}
			t.Errorf("history %d:\n%s%s", all.All, Setup, script)
		}
	}
	t.Logf("%d faults in %+v; without a reused key or a rewrite: %+v", faults, all, plain)
	if plain.Unobstructed > 0 && plain.NeedlessConflict == plain.Unobstructed {
		t.Error("every recovery was refused")
	}
}

// This is the negative control of TestRandomHistories.
func TestFaultsOfAReleaseAreFound(t *testing.T) {
	build := exec.CommandContext(t.Context(), "../package/before.sh", "0.4")
	build.Stderr = t.Output()
	path, err := build.Output()
	if err != nil {
		t.Fatal(err)
	}
	s := newServer(t, pgtest.DefaultMajor, strings.TrimSpace(string(path)))
	for name, e := range releasedFaults {
		r := s.run([]History{e.history})[0]
		if !strings.HasSuffix(r.last.Fault, fmt.Sprint(e.wrong)) {
			t.Errorf("%s: the fault is %q, after:\n%s%s", name, r.last.Fault, &r.script, r.refusal)
		}
	}
}
