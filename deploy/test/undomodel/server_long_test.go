//go:build long

package undomodel

// This file runs batches of histories on a real primary. A batch has a database, in which each history has its own schema.
// The cost of an undo grows with the commits that change the catalogs, so the histories share transactions where they can.

import (
	"encoding/json"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"

	"github.com/jackc/pgx/v5/pgconn"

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
	commands  int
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
	// Many short calls between small processes take less CPU time this way.
	t.Setenv("GOMAXPROCS", "1")
	t.Setenv("GOGC", "400")
	settings := map[string]string{"autovacuum": "off", "jit": "off", "max_locks_per_transaction": "256"}
	s := &server{t: t, primary: pgtest.New(t, pgtest.Config{Major: major, Release: release, Settings: settings})}
	s.node = nodetest.New(t, nodetest.Config{Binary: binary, Data: filepath.Join(t.TempDir(), "node")})
	s.node.Must(t, "attach", s.primary.URI("postgres"), "--wait", "--quiet")
	clones, err := nodetest.StartClones(s.node)
	must(err)
	t.Cleanup(func() { must(clones.Close()) })
	s.flags = []string{"--clones", clones.Dir, "--pg-bin", bin}
	return s
}

// trial is the run of one history.
type trial struct {
	Model
	history  History
	schema   string
	xids     map[int]string // by step
	script   strings.Builder
	last     Verdict
	tally    tally
	finished bool
	refusals []string // the messages of commands that failed without a list of conflicts
}

func (t *trial) ended() bool { return t.finished || t.last.Fault != "" || t.last.Ambiguous }

// batch is the database of some histories.
type batch struct {
	*server
	database string
	size     int // the number of its histories
	conn     *pgconn.PgConn
}

// run runs histories that have a common outline.
func (s *server) run(histories []History) (trials []*trial) {
	for _, h := range histories {
		trials = append(trials, &trial{history: h})
	}
	s.runFromStart(trials)
	return trials
}

// runFromStart resets some trials, and runs them to their end in a new database.
func (s *server) runFromStart(trials []*trial) {
	if len(trials) == 0 {
		return
	}
	s.databases++
	b := &batch{server: s, size: len(trials), database: fmt.Sprint("db", s.databases)}
	s.primary.MustSQL(s.t, "postgres", "create database "+b.database)
	defer s.primary.MustSQL(s.t, "postgres", "drop database "+b.database+" with (force)")
	conn, err := pgconn.Connect(s.t.Context(), s.primary.URI(b.database))
	if err != nil {
		s.t.Fatal(err)
	}
	defer conn.Close(s.t.Context())
	b.conn = conn

	b.create(trials)
	outline := trials[0].history
	for i, step := range outline {
		running := slices.DeleteFunc(slices.Clone(trials), (*trial).ended)
		separates := func(s Step) bool {
			return s.Recovery != nil && s.Recovery.needsOwnTransactions() && slices.Contains(s.Recovery.Selected, i)
		}
		switch {
		case step.Recovery != nil:
			b.checkModels(running)
			b.recover(*step.Recovery, running)
		case slices.ContainsFunc(outline, separates):
			for _, t := range running {
				b.commit(i, t)
			}
		case len(running) > 0:
			b.commit(i, running...)
		}
	}
	for _, t := range trials {
		t.finished = true
	}
}

func (b *batch) create(trials []*trial) {
	for i, t := range trials {
		*t = trial{history: t.history, schema: fmt.Sprint("h", i), xids: map[int]string{}}
		create := t.Create(t.history[0].Layouts)
		fmt.Fprintln(&t.script, create)
		b.sql(t, "create schema "+t.schema+"; "+create)
	}
}

// commit runs a step of some histories as one transaction.
func (b *batch) commit(step int, trials ...*trial) {
	xid := b.sql(trials[0], "begin; select txid_current()").Rows[0][0]
	for _, t := range trials {
		sql := t.Commit(step, t.history[step].Statements)
		fmt.Fprintf(&t.script, "/* %d */ begin; %scommit;\n", step, sql)
		t.xids[step] = string(xid)
		b.sql(t, sql)
	}
	b.sql(trials[0], "commit")
}

// sql runs statements in a history's schema, and returns the result of the last.
func (b *batch) sql(t *trial, statements string) *pgconn.Result {
	// PostgreSQL's message about a foreign key has no schema, so the key's name must tell the history.
	statements = strings.ReplaceAll(statements, "references", `constraint "`+t.schema+`.child_fkey" references`)
	results, err := b.conn.Exec(b.t.Context(), "set search_path = "+t.schema+"; "+statements).ReadAll()
	if err != nil {
		b.t.Fatalf("%s: %v, after:\n%s", statements, err, &t.script)
	}
	return results[len(results)-1]
}

// checkModels has PostgreSQL confirm what the models have made of the statements.
func (b *batch) checkModels(trials []*trial) {
	for _, t := range trials {
		var o Outcome
		fault := b.observe(t, &o)
		if fault != "" || !o.Tables.Equal(t.Tables()) {
			b.t.Fatalf("the model has %v, but PostgreSQL %v %s, after:\n%s", t.Tables(), o.Tables, fault, &t.script)
		}
	}
}

// observe reads a history's tables into an outcome. It returns a fault if a column outside of Row has a wrong value.
func (b *batch) observe(t *trial, o *Outcome) (fault string) {
	for table := range tableCount {
		d := t.definitions[table]
		has := func(column string) bool {
			query := fmt.Sprintf("select attnum from pg_attribute where attrelid = to_regclass('%s') and attname = '%s'", table, column)
			return len(b.sql(t, query).Rows) > 0
		}
		if t.childDropped && !has("id") {
			continue
		}
		o.Dropped[table] = d.dropped && !has("b")
		for _, found := range b.sql(t, fmt.Sprintf("select jsonb_strip_nulls(to_jsonb(t)) from %s t order by id", table)).Rows {
			row, ok := d.parse(found[0])
			if !ok {
				fault = fmt.Sprintf("%s has the row %s", table, found[0])
			}
			o.Tables[table] = append(o.Tables[table], row)
		}
	}
	return fault
}

// parse reads a row from JSON, and reports whether all its further columns are right.
func (d definition) parse(text []byte) (_ Row, ok bool) {
	columns := struct {
		ID, A, B, Added int
		Number          string
	}{A: null, B: null}
	if err := json.Unmarshal(text, &columns); err != nil {
		return Row{}, false
	}
	row := Row{columns.ID, columns.A, columns.B}
	if d.swapped {
		row = Row{columns.ID, columns.B, columns.A}
	}
	wrongNumber := d.layout == Numbered && columns.Number != fmt.Sprint("N", columns.ID)
	wrongAdded := d.added && columns.Added != addedValue
	return row, !wrongNumber && !wrongAdded
}

// shrink returns the run of a short history with a fault.
func (s *server) shrink(h History) *trial {
	h = Shrink(h, func(candidates []History) (failed []bool) {
		for _, t := range s.run(candidates) {
			failed = append(failed, t.last.Fault != "")
		}
		return failed
	})
	return s.run([]History{h})[0]
}
