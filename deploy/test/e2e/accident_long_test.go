//go:build long

package e2e

import (
	"fmt"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"

	"everpage/deploy/postgres"
	"everpage/deploy/test/pgtest"
	"everpage/deploy/test/randtest"
	"everpage/wal/pg"
)

// The build of 19 has no pg_dump. There, an undo that needs it must say so and write nothing.
func TestAccidentsOnEachMajor(t *testing.T) {
	seed := randtest.Seed(t)
	withPgDump := map[int]string{17: "17.10", 18: "18.4"}
	for major := postgres.Oldest; major <= postgres.Newest; major++ {
		t.Run(fmt.Sprint(major), func(t *testing.T) {
			t.Parallel()
			testAccidents(t, pgtest.Config{Major: major, Release: withPgDump[major]}, seed, func(string) bool { return true })
		})
	}
}

func TestAccidentsInEachSituation(t *testing.T) {
	seed := randtest.Seed(t)
	test := func(t *testing.T, in *situation) {
		s := newAccidentScene(t, pgtest.Config{Major: pgtest.DefaultMajor}, in.node, in.primary)
		rounds := []*accidentRound{s.generate(t, "job", seed), s.generate(t, "drop_type", seed), s.generate(t, "counter", seed)}
		in.happen(rounds[0].from)
		if s.node, s.primary = in.node, in.primary; s.node.SourceName() == "" && !s.primary.Running() {
			noError(t, s.primary.StartAgain(t.Context()))
		}
		for _, r := range rounds {
			r.check(true)
		}
	}
	inEachSituation(t, nil, test)
	t.Run("branch", func(t *testing.T) {
		t.Parallel()
		n := newNode(t)
		attach(t, n, newPrimary(t))
		d := newEndpoint(t, n)
		branch := d.branchServer(pgtest.DefaultMajor, "dev", d.branch(n, "create", "dev"), "")
		test(t, &situation{primary: branch, node: n.Source("dev"), happen: func(pg.LSN) {}})
	})
}

// installORMs returns the directories of the test applications and of their tools.
func installORMs(t *testing.T, args ...string) (apps, tools string) {
	t.Helper()
	apps, err := filepath.Abs("testdata/orm")
	noError(t, err)
	install := exec.CommandContext(t.Context(), filepath.Join(apps, "tools.sh"), args...)
	install.Stderr = t.Output()
	out, err := install.Output()
	noError(t, err)
	return apps, strings.TrimSpace(string(out))
}

// TestAccidentsOfRealTools runs the applications in testdata/orm. Each takes steps as arguments: setup, insert, the
// accident, what was intended instead, and the next deployment.
func TestAccidentsOfRealTools(t *testing.T) {
	apps, tools := installORMs(t)
	python, node := fmt.Sprintf("'%s/bin/python'", tools), fmt.Sprintf("NODE_PATH='%s/node_modules' node", tools)
	s := newAccidentScene(t, pgtest.Config{Major: pgtest.DefaultMajor}, newNode(t), newPrimary(t))
	attach(t, s.node, s.primary)
	for _, c := range []struct {
		name, interpreter, file string
		later                   string // steps between the accident and its undo
		kept                    []string
	}{
		{"django", python, "django_app.py", "insert", []string{"django_migrations"}},
		{"alembic", python, "alembic_app.py", "insert", []string{"alembic_version"}},
		{"sequelize", node, "sequelize_app.js", "", nil}, // an insert would reuse an ID
	} {
		t.Run(c.name, func(t *testing.T) {
			r := s.newRound(t, c.name)
			run := func(server *pgtest.Server, steps string) {
				r.mustShell(fmt.Sprintf("PGHOST=127.0.0.1 PGPORT=%d PGUSER=postgres PGDATABASE=%s %s '%s/%s' %s", server.Port(), c.name, c.interpreter, apps, c.file, steps))
			}
			run(s.twins, "setup intended "+c.later)
			run(s.primary, "setup")
			r.from, r.kept = r.position(), c.kept
			run(s.primary, "accident "+c.later)
			r.to = r.position()
			r.check(true)
			before := r.rows(s.primary, "1")
			run(s.primary, "next insert")
			if after := r.rows(s.primary, "1"); len(after) <= len(before) {
				t.Errorf("%d rows before the next deployment, and %d after it", len(before), len(after))
			}
		})
	}
}
