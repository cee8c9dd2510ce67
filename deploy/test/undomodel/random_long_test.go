//go:build long

package undomodel

import (
	"encoding/json"
	"flag"
	"fmt"
	"math/rand/v2"
	"os"
	"os/exec"
	"reflect"
	"slices"
	"strings"
	"testing"

	"everpage/deploy/test/pgtest"
	"everpage/deploy/test/randtest"
)

var (
	major     = flag.Int("model-major", pgtest.DefaultMajor, "major version of PostgreSQL")
	histories = flag.Int("model-histories", 340, "number of histories")
	batchSize = flag.Int("model-batch", 24, "number of histories that one command serves")
	seed      = flag.Uint64("model-seed", 0, "seed; 0: according to EVERPAGE_TEST_SEED")
	themes    = flag.String("model-themes", "", "themes to take, separated by commas; empty: all")
	policies  = flag.String("model-policies", "", "policies to take, likewise")
	shrunk    = flag.Int("model-shrink", 3, "number of faults to shrink")
	replay    = flag.String("model-replay", "", "file of histories to run instead, as failures print them")
	binary    = flag.String("model-binary", "", "everpage to test, such as that of an earlier release; empty: it is built")
)

// tally counts recoveries.
type tally struct{ All, Wrote, WithConflict, Unobstructed, NeedlessConflict int }

func (c *tally) count(v Verdict, o Outcome, before Tables) {
	c.All++
	if !o.Tables.Equal(before) {
		c.Wrote++
	}
	if o.Conflict {
		c.WithConflict++
	}
	if v.Unobstructed {
		c.Unobstructed++
	}
	if v.Unobstructed && (o.Conflict || slices.Contains(o.Report.Unreverted[:], true)) {
		c.NeedlessConflict++
	}
}

func (c tally) plus(d tally) tally {
	return tally{c.All + d.All, c.Wrote + d.Wrote, c.WithConflict + d.WithConflict, c.Unobstructed + d.Unobstructed, c.NeedlessConflict + d.NeedlessConflict}
}

// refusesTooMuch reports whether over half of the unobstructed recoveries had a conflict, in a sample that can show it.
func (c tally) refusesTooMuch() bool {
	const smallestSample = 8
	return c.Unobstructed >= smallestSample && 2*c.NeedlessConflict > c.Unobstructed
}

// chosen returns the values that a flag lists, or all if it is empty.
func chosen[T ~string](t *testing.T, list string, all []T) (values []T) {
	if list == "" {
		return slices.Clone(all)
	}
	for name := range strings.SplitSeq(list, ",") {
		if !slices.Contains(all, T(name)) {
			t.Fatalf("%q is none of %v", name, all)
		}
		values = append(values, T(name))
	}
	return values
}

// possibleThemes leaves out those that restore definitions, on the major whose test build has no pg_dump.
func possibleThemes() []Theme {
	if *major == 19 {
		return []Theme{Writes, Returns, Migrations, Partitions, Appends}
	}
	return Themes
}

// themedBatch is histories with a common outline.
type themedBatch struct {
	theme     Theme
	histories []History
}

// smallBatch is for the histories that cost more in company, since they need their own transactions or stop a command.
const smallBatch = 3

// randomBatches takes the themes in turn, and gives each the next policy in each round.
func randomBatches(t *testing.T) (batches []themedBatch) {
	random := rand.New(rand.NewPCG(*seed, 0))
	if *seed == 0 {
		random = randtest.New(t)
	}
	themes := chosen(t, *themes, possibleThemes())
	policies := chosen(t, *policies, []Policy{SkipConflicts, Stop, SkipConflicts, SkipTransactions})
	for i, left := 0, *histories; left > 0; i++ {
		round, turn := i/len(themes), i%len(themes)
		theme, policy := themes[turn], policies[(round+turn)%len(policies)]
		size := min(*batchSize, left)
		if theme == DroppedTable || policy != SkipConflicts {
			size = min(size, smallBatch)
		}
		batches = append(batches, themedBatch{theme, GenerateBatch(random, theme, policy, size)})
		left -= size
	}
	return batches
}

func replayedBatches(t *testing.T) (batches []themedBatch) {
	text, err := os.ReadFile(*replay)
	if err != nil {
		t.Fatal(err)
	}
	for line := range strings.Lines(string(text)) {
		var h History
		if err := json.Unmarshal([]byte(line), &h); err != nil {
			t.Fatal(err)
		}
		sameOutline := func(b themedBatch) bool {
			return slices.EqualFunc(b.histories[0], h, func(a, b Step) bool { return reflect.DeepEqual(a.Recovery, b.Recovery) })
		}
		if i := slices.IndexFunc(batches, sameOutline); i >= 0 {
			batches[i].histories = append(batches[i].histories, h)
		} else {
			batches = append(batches, themedBatch{Mixed, []History{h}})
		}
	}
	return batches
}

func TestRandomHistories(t *testing.T) {
	source := randomBatches
	if *replay != "" {
		source = replayedBatches
	}
	s := newServer(t, *major, *binary)
	tallies := map[Theme]tally{}
	count, faults := 0, 0
	for _, b := range source(t) {
		for _, run := range s.run(b.histories) {
			count++
			name := fmt.Sprintf("history %d (%s)", count, b.theme)
			tallies[b.theme] = tallies[b.theme].plus(run.tally)
			for _, refusal := range run.refusals {
				t.Logf("%s is refused: %s", name, refusal)
			}
			if run.last.Fault == "" {
				continue
			}
			faults++
			s.reportFault(name, run, faults <= *shrunk)
		}
	}
	t.Logf("%d faults in %d histories, with %d commands", faults, count, s.commands)
	var total tally
	for _, theme := range Themes {
		total = total.plus(tallies[theme])
		if tallies[theme].All > 0 {
			t.Logf("%-10s %+v", theme, tallies[theme])
		}
		if tallies[theme].refusesTooMuch() {
			t.Errorf("%s: most recoveries with nothing in their way were refused", theme)
		}
	}
	if total.refusesTooMuch() {
		t.Errorf("most recoveries with nothing in their way were refused: %+v", total)
	}
}

func (s *server) reportFault(name string, run *trial, shrink bool) {
	if shrink {
		if short := s.shrink(run.history); short.last.Fault != "" { // or else it takes the others of its batch
			run = short
		}
	}
	text, err := json.Marshal(run.history)
	if err != nil {
		s.t.Fatal(err)
	}
	s.t.Errorf("%s: %s\n%s-- for -model-replay: %s", name, run.last.Fault, &run.script, text)
}

// This is the negative control of TestRandomHistories.
func TestFaultsOfAReleaseAreFound(t *testing.T) {
	for release, examples := range releasedFaults {
		t.Run(release, func(t *testing.T) {
			build := exec.CommandContext(t.Context(), "../package/before.sh", release)
			build.Stderr = t.Output()
			path, err := build.Output()
			if err != nil {
				t.Fatal(err)
			}
			s := newServer(t, pgtest.DefaultMajor, strings.TrimSpace(string(path)))
			for name, e := range examples {
				run := s.run([]History{e.history})[0]
				if !strings.HasSuffix(run.last.Fault, fmt.Sprint(e.wrong)) {
					t.Errorf("%s: the fault is %q, after:\n%s", name, run.last.Fault, &run.script)
				}
			}
		})
	}
}
