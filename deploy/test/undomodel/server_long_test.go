//go:build long

package undomodel

import (
	"encoding/json"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"

	"everpage/deploy/postgres"
	"everpage/deploy/test/nodetest"
	"everpage/deploy/test/pgtest"
)

// server runs histories on a real primary, and their recoveries through the command line.
type server struct {
	t         *testing.T
	primary   *pgtest.Server
	node      *nodetest.Node
	flags     []string // of both commands
	databases int
}

// newServer follows a new primary with the given binary, or else with one of this source tree.
func newServer(t *testing.T, major int, binary string) *server {
	must := func(err error) {
		t.Helper()
		if err != nil {
			t.Fatal(err)
		}
	}
	release := map[int]string{17: "17.10", 18: "18.4"}[major] // these builds have pg_dump
	bin, err := postgres.FetchRelease(t.Context(), major, release)
	must(err)
	if binary == "" {
		dir := t.TempDir()
		must(os.Chmod(filepath.Dir(dir), 0o755)) // the servers of clones run it, too
		binary, err = nodetest.Build(t.Context(), dir)
		must(err)
	}
	settings := map[string]string{"autovacuum": "off", "max_locks_per_transaction": "256"}
	s := &server{t: t, primary: pgtest.New(t, pgtest.Config{Major: major, Release: release, Settings: settings})}
	s.node = nodetest.New(t, nodetest.Config{Binary: binary, Data: filepath.Join(t.TempDir(), "node")})
	s.node.Must(t, "attach", s.primary.URI("postgres"), "--wait", "--quiet")
	clones, err := nodetest.StartClones(s.node)
	must(err)
	t.Cleanup(func() { must(clones.Close()) })
	s.flags = []string{"--clones", clones.Dir, "--pg-bin", bin}
	return s
}

// result is the run of one history.
type result struct {
	Model
	schema  string
	script  strings.Builder
	last    Verdict
	refusal string // the error of a recovery that failed for another reason than a conflict

	conflict, unobstructed, plain bool // of the first recovery
}

func (r *result) ended() bool { return r.last.Fault != "" || r.last.Ambiguous }

// run runs histories that share their recoveries. Each has a schema, and each step is one transaction for all of them.
// If a recovery fails as a whole, the histories are run again in halves, so that the failure counts only for its cause.
func (s *server) run(histories []History) []*result {
	if len(histories) == 0 {
		return nil
	}
	if results, ok := s.runTogether(histories); ok {
		return results
	}
	half := len(histories) / 2
	return slices.Concat(s.run(histories[:half]), s.run(histories[half:]))
}

func (s *server) runTogether(histories []History) (results []*result, ok bool) {
	stops := func(step Step) bool { return step.Recovery != nil && !step.Recovery.SkipConflicts }
	if len(histories) > 1 && slices.ContainsFunc(histories[0], stops) {
		return nil, false
	}
	s.databases++
	b := &batch{server: s, database: fmt.Sprint("db", s.databases), xids: map[int]string{}}
	s.primary.MustSQL(s.t, "postgres", "create database "+b.database)
	defer s.primary.MustSQL(s.t, "postgres", "drop database "+b.database+" with (force)")
	for i := range histories {
		r := &result{schema: fmt.Sprint("h", i)}
		b.results = append(b.results, r)
		b.sql(fmt.Sprintf("create schema %s; set search_path = %[1]s; %s", r.schema, Setup))
	}
	for i, step := range histories[0] {
		if step.Recovery == nil {
			b.commit(i, histories)
		} else if !b.recover(*step.Recovery) {
			return nil, false
		}
	}
	return b.results, true
}

// batch is the database of some histories.
type batch struct {
	*server
	database string
	results  []*result
	xids     map[int]string // by step
}

func (b *batch) sql(statements ...string) [][]string {
	b.t.Helper()
	return b.primary.MustSQL(b.t, b.database, statements...)
}

func (b *batch) commit(step int, histories []History) {
	statements := []string{"begin", "select txid_current()"}
	for i, r := range b.results {
		if r.ended() {
			continue
		}
		if sql := r.Commit(step, histories[i][step].Statements); sql != "" {
			statements = append(statements, "set search_path = "+r.schema+"; "+sql)
			fmt.Fprintf(&r.script, "/* %d */ begin; %scommit;\n", step, sql)
		}
	}
	b.xids[step] = b.sql(append(statements, "commit")...)[0][0]
}

// tables returns the rows of each schema.
func (b *batch) tables() map[string]Tables {
	var queries []string
	for _, table := range b.sql("select schemaname, tablename from pg_tables where tablename in ('parent', 'child')") {
		queries = append(queries, fmt.Sprintf("select '%s', '%s', concat_ws(' ', id, a, b) from %[1]s.%[2]s order by id", table[0], table[1]))
	}
	all := map[string]Tables{}
	for _, found := range b.sql(queries...) {
		var r Row
		if _, err := fmt.Sscan(found[2], &r[0], &r[1], &r[2]); err != nil {
			b.t.Fatalf("the row %q: %v", found, err)
		}
		table := map[string]Table{"parent": Parent, "child": Child}[found[1]]
		tables := all[found[0]]
		tables[table] = append(tables[table], r)
		all[found[0]] = tables
	}
	return all
}

// recover runs and judges a recovery. It returns false if that failed as a whole for several histories.
func (b *batch) recover(recovery Recovery) bool {
	before := b.tables()
	conflicts, refusal := b.command(recovery)
	if refusal != "" && len(b.results) > 1 {
		return false
	}
	after := b.tables()
	for _, r := range b.results {
		if r.ended() {
			continue
		}
		if !before[r.schema].Equal(r.Tables()) {
			b.t.Fatalf("the model has %v, but PostgreSQL %v, after:\n%s", r.Tables(), before[r.schema], &r.script)
		}
		fmt.Fprintf(&r.script, "-- recover %+v: %v\n", recovery, after[r.schema])
		first := !r.recovered
		outcome := Outcome{Tables: after[r.schema], Conflict: refusal != "" || conflicts[r.schema]}
		r.last = r.Judge(recovery, outcome)
		r.refusal += refusal
		if first {
			r.conflict = outcome.Conflict
			r.unobstructed = r.last.Unobstructed
			r.plain = r.Plain()
		}
	}
	return true
}

// command returns the schemas with conflicts, or the message of another failure.
func (b *batch) command(recovery Recovery) (conflicts map[string]bool, refusal string) {
	const exitConflict = 7
	var xids []string
	for _, step := range recovery.Selected {
		xids = append(xids, b.xids[step])
	}
	args := []string{"undo", "--apply", "-o", "json", fmt.Sprint("--merge=", recovery.Merge), fmt.Sprint("--skip-conflicts=", recovery.SkipConflicts)}
	if recovery.Rescue {
		args = []string{"rescue", "--table", b.database + ".h0.child", "--definition", "--before"}
	}
	args = append(args, "--xid", strings.Join(xids, ","), "--into", b.primary.URI(b.database))
	r := b.node.Run(b.t.Context(), append(args, b.flags...)...)
	switch {
	case r.Code == 2 || r.Code < 0: // a usage error or a crash
		b.t.Fatalf("%q: %s", args, r.Stderr)
	case r.Code != 0 && (r.Code != exitConflict || recovery.Rescue):
		return nil, fmt.Sprintf("exit code %d: %s", r.Code, r.Stderr)
	case recovery.Rescue:
		return nil, ""
	}
	var report struct{ Conflicts []struct{ Table string } }
	if err := json.Unmarshal([]byte(r.Stdout), &report); err != nil {
		b.t.Fatalf("%v: %s%s", err, r.Stdout, r.Stderr)
	}
	conflicts = map[string]bool{}
	for _, c := range report.Conflicts {
		schema, _, _ := strings.Cut(c.Table, ".")
		conflicts[schema] = true
	}
	return conflicts, ""
}

// shrink returns a short script with a history's fault.
func (s *server) shrink(h History) string {
	h = Shrink(h, func(candidates []History) (failed []bool) {
		for _, r := range s.run(candidates) {
			failed = append(failed, r.last.Fault != "")
		}
		return failed
	})
	r := s.run([]History{h})[0]
	return r.script.String() + "-- " + r.last.Fault
}
