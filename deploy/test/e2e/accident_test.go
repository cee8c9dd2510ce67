package e2e

import (
	"encoding/json"
	"fmt"
	"hash/crc32"
	"maps"
	"math/rand/v2"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"testing"

	"github.com/jackc/pgx/v5/pgconn"

	"everpage/deploy/postgres"
	"everpage/deploy/test/nodetest"
	"everpage/deploy/test/pgtest"
	"everpage/deploy/test/randtest"
	"everpage/wal/pg"
)

// TestAccidents_Slow runs each kind of accident once.
//
// A conflict or refusal passes only where the generator caused one, and the command that it prints must work. A build
// of PostgreSQL without pg_dump is compared by its catalogs, and may refuse to restore definitions.
func TestAccidents_Slow(t *testing.T) {
	t.Parallel()
	seed := randtest.SeedOr(t, 1)
	testAccidents(t, pgtest.Config{Major: pgtest.DefaultMajor}, seed, func(kind string) bool { return kind == "counter" || kind == "drop_table" })
}

// testAccidents runs one round of each kind. Those that twice selects are undone again, which nearly doubles their cost.
func testAccidents(t *testing.T, config pgtest.Config, seed uint64, twice func(kind string) bool) {
	config.Settings = primarySettings()
	s := newAccidentScene(t, config, newNode(t), pgtest.New(t, config))
	attach(t, s.node, s.primary)
	for _, kind := range slices.Sorted(maps.Keys(accidentKinds)) {
		t.Run(kind, func(t *testing.T) {
			r := s.generate(t, kind, seed)
			r.check(twice(kind))
			s.primary.MustSQL(t, "postgres", "drop database "+r.database+" (force)")
		})
	}
}

// accidentScene is a followed primary, and a second server for the twins of its databases.
type accidentScene struct {
	node           *nodetest.Node
	primary, twins *pgtest.Server
	bin, clones    string
	pgDump         string // empty if the release comes without one
}

func newAccidentScene(t *testing.T, config pgtest.Config, node *nodetest.Node, primary *pgtest.Server) *accidentScene {
	bin, err := postgres.FetchRelease(t.Context(), config.Major, config.Release)
	noError(t, err)
	pgDump, _ := exec.LookPath(filepath.Join(bin, "pg_dump"))
	return &accidentScene{node: node, primary: primary, twins: pgtest.New(t, config), bin: bin, clones: newCloneHome(t, node).Dir, pgDump: pgDump}
}

// accidentRound is one database with an accident, and its twin without it.
type accidentRound struct {
	*testing.T
	*accidentScene
	database  string
	app, twin *pgconn.PgConn
	from, to  pg.LSN // the span in which changes is to find the accident
	dir       string
	log       strings.Builder

	random    *rand.Rand
	schema    string
	tables    []*generatedTable
	lastID    int
	noDeletes bool // in good work

	byScript bool
	narrow   string          // flags that the user adds to the printed command
	casts    bool            // the user knows that a later migration has only cast the values
	choice   string          // a flag that deletes rows, which changes must offer and the user takes
	remedies []string        // if a conflict is expected: flags of the printed commands to follow, by preference
	kept     []string        // what the report must list as kept
	lost     *generatedTable // if a refusal is expected: the table whose amounts were rounded

	twinAtUndo string // SQL that the twin gets after all good work
}

func (s *accidentScene) newRound(t *testing.T, database string) *accidentRound {
	r := &accidentRound{T: t, accidentScene: s, database: database, dir: t.TempDir()}
	s.primary.MustSQL(t, "postgres", "create database "+database)
	s.twins.MustSQL(t, "postgres", "create database "+database)
	r.app, r.twin = connectTo(t, s.primary.ConnString(database)), connectTo(t, s.twins.ConnString(database))
	t.Cleanup(func() {
		if t.Failed() {
			t.Logf("database %s:\n%s", database, &r.log)
		}
	})
	return r
}

// generate commits an accident among good work. A round depends only on the seed, its kind and its test's name.
func (s *accidentScene) generate(t *testing.T, kind string, seed uint64) *accidentRound {
	r := s.newRound(t, "db_"+kind)
	fmt.Fprintf(&r.log, "-- EVERPAGE_TEST_SEED=%d go test -tags long ./deploy/test/e2e -run '%s$'\n", seed, t.Name())
	r.random = rand.New(rand.NewPCG(seed, uint64(crc32.ChecksumIEEE([]byte(t.Name()+kind)))))
	r.byScript = r.chance()
	r.createSchema()
	r.work(8)
	r.from = r.position()
	r.noDeletes = kind == "job" // they would look like the job's
	r.work(4)
	accidentKinds[kind](r)
	r.work(12)
	r.maintain()
	end := r.position()
	if r.to == 0 {
		r.to = end
	}
	return r
}

func (r *accidentRound) position() pg.LSN {
	if r.node.SourceName() == "" {
		return caughtUp(r.T, r.node, r.primary)
	}
	return position(r.T, r.primary) // a branch has no status to wait for
}

func (r *accidentRound) exec(label, sql string, conns ...*pgconn.PgConn) {
	fmt.Fprintf(&r.log, "/* %s */ %s;\n", label, sql)
	for _, conn := range conns {
		if _, err := conn.Exec(r.Context(), sql).ReadAll(); err != nil {
			r.Fatalf("%s: %v", sql, err)
		}
	}
}

func (r *accidentRound) both(sql string)     { r.exec("both", sql, r.app, r.twin) }
func (r *accidentRound) accident(sql string) { r.exec("accident", sql, r.app) }
func (r *accidentRound) twinOnly(sql string) { r.exec("twin", sql, r.twin) }

// attempt runs good work. The twin does not get it if the accident made it fail or miss its row.
func (r *accidentRound) attempt(sql string) {
	if results, err := r.app.Exec(r.Context(), sql).ReadAll(); err == nil && !strings.HasSuffix(results[0].CommandTag.String(), " 0") {
		r.exec("both", sql, r.twin)
	}
}

// shell runs a command line as a user would paste it.
func (r *accidentRound) shell(line string) nodetest.Result {
	cmd := exec.CommandContext(r.Context(), "sh", "-ec", line)
	var stdout, stderr strings.Builder
	cmd.Dir, cmd.Stdout, cmd.Stderr = r.dir, &stdout, &stderr
	cmd.Env = append(os.Environ(), "PATH="+filepath.Dir(everpage)+":"+os.Getenv("PATH"), "INTO="+r.primary.ConnString(r.database),
		"EVERPAGE_SERVER="+r.node.Address(), "EVERPAGE_CLONES="+r.clones, "EVERPAGE_PG_BIN="+r.bin, "EVERPAGE_TIMEOUT=2m")
	err := cmd.Run()
	if cmd.ProcessState == nil {
		r.Fatal(err)
	}
	fmt.Fprintf(&r.log, "$ %s\n%.4000s%s%s\n", line, &stdout, &stderr, cmd.ProcessState)
	return nodetest.Result{Code: cmd.ProcessState.ExitCode(), Stdout: stdout.String(), Stderr: stderr.String()}
}

func (r *accidentRound) mustShell(line string) string {
	result := r.shell(line)
	if result.Code != 0 {
		r.Fatalf("%s: exit code %d: %s", line, result.Code, result.Stderr)
	}
	return result.Stdout
}

func (r *accidentRound) runScript(name string) {
	if _, err := r.primary.Client(r.Context(), "psql", "-X", "-f", filepath.Join(r.dir, name), r.database); err != nil {
		r.Fatal(err)
	}
}

// suggestion returns the undo command to which changes leads for a span, if any.
func (r *accidentRound) suggestion(from, to pg.LSN) string {
	line := fmt.Sprintf("everpage changes --from %s --to %s", from, to)
	if branch := r.node.SourceName(); branch != "" {
		line += " --branch " + branch
	}
	return r.follow(r.mustShell(line))
}

// follow returns the undo that a list of changes prints. If it has only candidates, the user views them all together.
func (r *accidentRound) follow(screen string) string {
	undo := regexp.MustCompile(`(?m)^  (everpage undo .*)`)
	candidates := regexp.MustCompile(`(?m)^  everpage changes (--(?:xid|episode) \S+).*`).FindAllStringSubmatch(screen, -1)
	if len(candidates) > 1 && undo.MatchString(screen) {
		r.Errorf("changes prints an undo beside several candidates:\n%s", screen)
	}
	if len(candidates) > 0 && !undo.MatchString(screen) {
		view := candidates[0][0]
		for _, other := range candidates[1:] {
			view += " " + other[1]
		}
		screen = r.mustShell(view)
	}
	command := strings.TrimSpace(undo.FindString(screen))
	if command == "" || r.choice == "" {
		return command
	}
	if _, choices, _ := strings.Cut(screen, "\nchoice: "); !strings.Contains(choices, r.choice) || strings.Contains(command, r.choice) {
		r.Errorf("%s is not a separate choice:\n%s", r.choice, screen)
	}
	return command + " " + r.choice
}

type accidentReport struct {
	nodetest.Result `json:"-"`

	Kept, Next []string
	LeftOut    []json.RawMessage `json:"left_out"`
}

const applyFlags = ` --into "$INTO" --apply`

// undo runs a command by script or with --apply. If it fails, it must not have written anything.
func (r *accidentRound) undo(command string) (v accidentReport) {
	before, flags := r.versions(), applyFlags
	if r.byScript {
		flags = " --file undo.sql"
	}
	v.Result = r.shell(command + flags + " -o json")
	if err := json.Unmarshal([]byte(v.Stdout), &v); err != nil && v.Code != 1 {
		r.Fatalf("exit code %d: %v: %s", v.Code, err, v.Stderr)
	}
	if v.Code != 0 {
		r.wantSame("a failed undo wrote", r.versions(), before)
	} else if r.byScript {
		r.runScript("undo.sql")
	}
	return v
}

// check undoes the accident with printed commands alone, and compares the database with its twin.
func (r *accidentRound) check(twice bool) {
	start := r.position()
	command := r.suggestion(r.from, r.to)
	if command == "" {
		r.Fatal("changes suggests no undo")
	}
	command += r.narrow
	v := r.undo(command)
	if r.casts && v.Code == 1 && strings.Contains(v.Stderr, "--accept casts") {
		command += " --accept casts"
		v = r.undo(command)
	}
	switch {
	case r.lost != nil:
		r.checkRefusal(v)
		return
	case r.pgDump == "" && v.Code == 1 && strings.Contains(v.Stderr, "pg_dump of PostgreSQL") &&
		(strings.HasPrefix(r.database, "db_drop") || strings.HasPrefix(r.database, "db_recreated")):
		r.Log("refused for lack of pg_dump")
		return
	case r.remedies != nil:
		if v.Code != 7 {
			r.Fatalf("exit code %d, want a conflict: %s", v.Code, v.Stderr)
		}
		command = r.printed(v, r.remedies...)
		v = r.undo(command)
	}
	if v.Code != 0 {
		r.Fatalf("exit code %d: %s", v.Code, v.Stderr)
	}
	r.compareWithTwin()
	for _, name := range r.kept {
		if !strings.Contains(strings.Join(v.Kept, "\n"), name) {
			r.Errorf("the report does not say that %s stays: %q", name, v.Kept)
		}
	}
	skipped := strings.Contains(command, "--skip-conflicts")
	if !skipped && (len(v.LeftOut) > 0) != (r.narrow != "") {
		r.Errorf("the report leaves out %s", v.LeftOut)
	}

	if again := r.suggestion(start, r.position()); again != "" {
		r.Errorf("changes takes the undo for an accident: %s", again)
	}
	if twice {
		before := r.versions()
		r.mustShell(command + applyFlags)
		r.wantSame("a second undo wrote", r.versions(), before)
	}
	for _, t := range r.tables {
		insert := t.sql("insert into $t (tenant, name) values (0, 'next') returning id > (select max(id) from $t)")
		if r.primary.MustSQL(r, r.database, insert)[0][0] != "t" {
			r.Errorf("the sequence of %s is behind its rows", t.name)
		}
	}
}

func (r *accidentRound) compareWithTwin() {
	if r.twinAtUndo != "" {
		r.twinOnly(r.twinAtUndo)
	}
	r.wantSame("the database differs from its twin", r.dump(r.primary), r.dump(r.twins))
}

// printed returns the report's command that has the first of the words.
func (r *accidentRound) printed(v accidentReport, words ...string) string {
	commands := append(v.Next, regexp.MustCompile(`everpage rescue .*`).FindAllString(v.Stderr, -1)...)
	for _, word := range words {
		if i := slices.IndexFunc(commands, func(c string) bool { return strings.Contains(c, word) }); i >= 0 {
			return commands[i]
		}
	}
	r.Fatalf("undo prints no command with %q: %q", words, commands)
	return ""
}

// checkRefusal runs the command that a refusal prints, which must bring back a copy of the lost values.
func (r *accidentRound) checkRefusal(v accidentReport) {
	if v.Code == 0 {
		r.Fatal("undo reports success, but the old values do not fit")
	}
	r.mustShell(r.printed(v, "everpage rescue"))
	r.runScript("rescued.sql")
	count := r.lost.sql("select count(*) from $t_rescued where amount = id + 0.25 and id <= %d", referencedRows)
	if got := r.primary.MustSQL(r, r.database, count)[0][0]; got != fmt.Sprint(referencedRows) {
		r.Errorf("%s of %d amounts were rescued", got, referencedRows)
	}
}

// rows evaluates an expression for each row t of all tables.
func (r *accidentRound) rows(server *pgtest.Server, expression string) []string {
	queries := server.MustSQL(r, r.database, `select format('select %L || (`+expression+`)::text from only %1$s t', oid::regclass)
		from pg_class where relkind = 'r' and oid >= 16384`)
	return slices.Concat(server.MustSQL(r, r.database, slices.Concat(queries...)...)...)
}

// definitions lists columns, constraints and indexes, without pg_dump.
func (r *accidentRound) definitions(server *pgtest.Server) []string {
	return slices.Concat(server.MustSQL(r, r.database, `
select (attrelid::regclass, attname, format_type(atttypid, atttypmod), attnotnull, pg_get_expr(adbin, adrelid))::text
	from pg_attribute join pg_class c on c.oid = attrelid left join pg_attrdef on (adrelid, adnum) = (attrelid, attnum)
	where attrelid >= 16384 and attnum > 0 and not attisdropped and relkind in ('r', 'p', 'v') and relpersistence = 'p';
select (conrelid::regclass, pg_get_constraintdef(c.oid))::text from pg_constraint c join pg_namespace n on n.oid = connamespace
	where c.oid >= 16384 and nspname !~ '^pg_';
select indexdef from pg_indexes where schemaname !~ '^pg_'`)...)
}

// versions changes with any write to the database, even of equal values.
func (r *accidentRound) versions() []string {
	return append(r.rows(r.primary, "ctid, xmin"), r.definitions(r.primary)...)
}

// dump returns the rows and pg_dump's statements, in a form that ignores the order of columns.
func (r *accidentRound) dump(server *pgtest.Server) []string {
	items := append(r.rows(server, "to_jsonb(t)"), r.definitions(server)...)
	if r.pgDump == "" {
		return items
	}
	out, err := exec.CommandContext(r.Context(), r.pgDump, "--schema-only", "--restrict-key=x", server.ConnString(r.database)).CombinedOutput()
	if err != nil {
		r.Fatalf("pg_dump: %v: %s", err, out)
	}
	for statement := range strings.SplitSeq(string(out), "\n\n") {
		if statement = strings.TrimSpace(statement); strings.HasPrefix(statement, "CREATE TABLE") {
			head, body, _ := strings.Cut(statement, "\n")
			for line := range strings.Lines(body) {
				items = append(items, head+strings.Trim(line, " ,\n"))
			}
		} else if !strings.HasPrefix(statement, "--") {
			items = append(items, statement)
		}
	}
	return items
}

// wantSame compares two multisets.
func (r *accidentRound) wantSame(problem string, got, want []string) {
	surplus := map[string]int{}
	for _, item := range got {
		surplus[item]++
	}
	for _, item := range want {
		surplus[item]--
	}
	if maps.DeleteFunc(surplus, func(_ string, n int) bool { return n == 0 }); len(surplus) > 0 {
		for _, item := range slices.Sorted(maps.Keys(surplus))[:min(len(surplus), 10)] {
			problem += fmt.Sprintf("\n%+d %.400s", surplus[item], item)
		}
		r.Fatalf("%s\n%d differences", problem, len(surplus))
	}
}
