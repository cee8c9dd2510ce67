package apply

import (
	"flag"
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/jackc/pgx/v5/pgconn"

	"everpage/cmd/rows/change/rowchange"
	"everpage/cmd/rows/undo/plan"
	"everpage/deploy/test/recording"
	"everpage/pageapi/pgcatalog"
	"everpage/wal/pg"
)

var updateGolden = flag.Bool("update", false, "rewrite the scripts in testdata")

// separator divides a file of testdata into its input and its script.
const separator = "----\n"

// TestGoldenScripts compares the script of each undo in testdata with the one in its file. After a change of the SQL, run
//
//	go test ./cmd/rows/undo/apply -update
//
// and read the difference. abbreviate_test.go says how the files differ from real scripts.
func TestGoldenScripts(t *testing.T) {
	paths, err := filepath.Glob("testdata/*")
	must(t, err)
	r := recording.New(t)
	for _, path := range paths {
		t.Run(filepath.Base(path), func(t *testing.T) {
			content, err := os.ReadFile(path)
			must(t, err)
			input, want, _ := strings.Cut(string(content), separator)
			got := parseCase(t, input).run(t, r)
			if *updateGolden {
				must(t, os.WriteFile(path, []byte(input+separator+got), 0o644))
				return
			}
			compareLines(t, got, want)
		})
	}
}

// goldenCase is the input of a file.
type goldenCase struct {
	setup, accident, later string // the SQL of one transaction each; later may be empty
	planning               plan.Options
	running                Options
}

// parseCase reads paragraphs. The first line of each is a comment, names the SQL that follows, or is the command.
func parseCase(t *testing.T, input string) *goldenCase {
	c := &goldenCase{}
	for paragraph := range strings.SplitSeq(input, "\n\n") {
		heading, sql, _ := strings.Cut(paragraph, "\n")
		words := strings.Fields(heading)
		switch words[0] {
		case "#":
		case "setup":
			c.setup = sql
		case "accident":
			c.accident = sql
		case "later":
			c.later = sql
		case "undo":
			must(t, c.parseFlags(words[1:]))
		default:
			t.Fatalf("unknown heading %q", heading)
		}
	}
	return c
}

// parseFlags accepts some flags of "everpage undo".
func (c *goldenCase) parseFlags(args []string) error {
	flags := flag.NewFlagSet("undo", flag.ContinueOnError)
	flags.BoolVar(&c.running.Merge, "merge", false, "")
	flags.BoolVar(&c.running.SkipConflicts, "skip-conflicts", false, "")
	flags.BoolVar(&c.planning.Related, "related", false, "")
	flags.StringVar(&c.planning.Where, "where", "", "")
	flags.Func("table", "", func(name string) error {
		c.planning.Tables = append(c.planning.Tables, pgcatalog.RelName{Relation: name})
		return nil
	})
	return flags.Parse(args)
}

// run plays the case in an empty schema, and returns its abbreviated script. The real script must succeed.
func (c *goldenCase) run(t *testing.T, r *recording.Recording) string {
	setup := r.Commit("drop schema public cascade; create schema public;" + c.setup)
	accident := r.Commit(c.accident)
	names := map[string]string{fmt.Sprint(setup.XID): "setup", fmt.Sprint(accident.XID): "accident"}
	last := accident
	if c.later != "" {
		last = r.Commit(c.later)
		names[fmt.Sprint(last.XID)] = "later"
	}
	const relations = "select oid, relname from pg_class where relnamespace = 'public'::regnamespace"
	for _, row := range r.Primary.MustSQL(t, recording.Database, relations) {
		names[row[0]] = row[1]
	}

	program := c.prepare(t, r, accident, last)
	var script strings.Builder
	must(t, program.WriteScript(&script))
	_, err := r.Primary.Psql(t.Context(), recording.Database, script.String(), nil)
	must(t, err)
	return nameNumbers(abbreviate(program, script.String()), names)
}

// prepare plans the undo of the accident from the history up to the last commit.
func (c *goldenCase) prepare(t *testing.T, r *recording.Recording, accident, last recording.Commit) *Program {
	ctx := t.Context()
	source := &rowchange.Source{Pages: r.Pages, Clone: r.Clone}
	set, err := source.Select(ctx, rowchange.Selection{Branch: last.Branch, XIDs: []pg.TransactionID{accident.XID}})
	must(t, err)
	outline, err := plan.NewOutline(ctx, source, last.Position, set)
	must(t, err)
	p, err := plan.Read(ctx, outline, c.planning)
	must(t, err)
	t.Cleanup(func() { p.Close() })

	conn, err := pgconn.Connect(ctx, r.Primary.URI(recording.Database))
	must(t, err)
	defer conn.Close(ctx)
	program, err := Prepare(ctx, conn, p, c.running)
	must(t, err)
	return program
}

// compareLines reports the first line in which two scripts differ.
func compareLines(t *testing.T, got, want string) {
	const end = "(the end)"
	gotLines := strings.Split(got+end, "\n")
	wantLines := strings.Split(want+end, "\n")
	for i := range min(len(gotLines), len(wantLines)) {
		if gotLines[i] != wantLines[i] {
			t.Fatalf("line %d of the script differs; run the test with -update to see all differences\n got: %s\nwant: %s", i+1, gotLines[i], wantLines[i])
		}
	}
}

func must(t *testing.T, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}
