package e2e

import (
	"flag"
	"math/rand/v2"
	"regexp"
	"strings"
	"testing"

	"everpage/deploy/test/nodetest"
	"everpage/deploy/test/pgtest"
	"everpage/deploy/test/randtest"
	"everpage/deploy/test/rowtest"
)

// These flags narrow down a disagreement.
var (
	rowsTraps    = flag.String("rows-traps", "", "run only the traps of package rowtest whose names match this regular expression")
	rowsCommands = flag.String("rows-commands", strings.Join(rowtest.Commands, ","), "check only these commands against the row oracles")
	rowsSample   = flag.Int("rows-sample", -1, "check this many transactions and tables against the row oracles; 0 means all")
)

// rowsProof is a seeded workload whose commits are checked against the row oracles.
type rowsProof struct {
	t        *testing.T
	random   *rand.Rand
	workload *rowtest.Workload
	bin      string
}

// rowsSettings turn autovacuum off: its locks and commits would make the workload depend on more than its seed.
func rowsSettings(walLevel string) map[string]string {
	return map[string]string{"wal_level": walLevel, "autovacuum": "off", "max_connections": "40"}
}

func newRowsProof(t *testing.T, s *pgtest.Server) *rowsProof {
	t.Helper()
	bin := binOf(t, s.Major())
	p := &rowsProof{t: t, random: randtest.New(t), bin: bin}
	p.workload = rowtest.NewWorkload(p.random, regexp.MustCompile(*rowsTraps))
	noError(t, p.workload.Setup(t.Context(), s))
	return p
}

// rowsWorkload runs every trap.
var rowsWorkload = rowtest.Phase{WarmUp: 3, Traps: 1, Random: 10}

func (p *rowsProof) run(s *pgtest.Server, phase rowtest.Phase) []rowtest.Commit {
	p.t.Helper()
	commits, err := p.workload.Run(p.t.Context(), s, phase)
	noError(p.t, err)
	return commits
}

// check checks a sample of the commits after the first, or all of them if sample is 0.
func (p *rowsProof) check(n *nodetest.Node, commits []rowtest.Commit, sample int, args ...string) {
	p.t.Helper()
	if *rowsSample >= 0 {
		sample = *rowsSample
	}
	k := rowtest.Checker{
		Node: n, Clones: newCloneHome(p.t, n).Clones, Args: append(args, "--pg-bin", p.bin), Random: p.random,
		Sample: sample, Commands: strings.Split(*rowsCommands, ","), Report: func(text string) { p.t.Error(text) },
	}
	passed, err := k.Check(p.t.Context(), commits)
	p.t.Logf("%d commits; checks passed: %v", len(commits)-1, passed)
	noError(p.t, err)
}

// rowsOnOneNode runs the whole workload on a server whose tables come from the base backup.
func rowsOnOneNode(t *testing.T, major int, walLevel string, sample int) {
	s := pgtest.New(t, pgtest.Config{Major: major, Settings: primarySettings(rowsSettings(walLevel))})
	p, n := newRowsProof(t, s), newNode(t)
	attach(t, n, s)
	commits := p.run(s, rowsWorkload)
	caughtUp(t, n, s)
	p.check(n, commits, sample)
}

// TestRowsAgreeWithOracles runs every trap and checks a few transactions and tables. The long tests check all.
func TestRowsAgreeWithOracles(t *testing.T) {
	t.Parallel()
	rowsOnOneNode(t, pgtest.DefaultMajor, "logical", 3)
}
