package e2e

import (
	"io/fs"
	"os"
	"path/filepath"
	"regexp"
	"strings"
	"testing"

	"everpage/deploy/test/nodetest"
	"everpage/deploy/test/pgtest"
)

var erasureMarker = regexp.MustCompile(`zqmark-(email|toast|dropped|missing|token|object|mapping|foreign|orphan|)`)

// markersInRestore restores a branch, and returns a file for each marker that occurs in the copy.
func markersInRestore(t *testing.T, n *nodetest.Node, branch string) map[string]string {
	t.Helper()
	dir, found := filepath.Join(t.TempDir(), "copy"), map[string]string{}
	n.Must(t, "restore", dir, "--branch", branch)
	err := filepath.WalkDir(dir, func(path string, entry fs.DirEntry, err error) error {
		if err != nil || entry.IsDir() {
			return err
		}
		content, err := os.ReadFile(path)
		for _, match := range erasureMarker.FindAllSubmatch(content, -1) {
			found[string(match[1])] = path
		}
		if strings.Contains(string(content), "md5c0ffee") {
			found["password"] = path
		}
		return err
	})
	noError(t, err)
	return found
}

func TestMaskedValuesAreErased_Slow(t *testing.T) { testErasure(t, pgtest.DefaultMajor) }

func testErasure(t *testing.T, major int) {
	t.Parallel()
	schema := textOfFile(t, "testdata/marked.sql")
	script := textOfFile(t, "../../examples/mask.sql")
	n, s := newNode(t), pgtest.New(t, pgtest.Config{Major: major, Settings: primarySettings()})
	attach(t, n, s)
	mustQuery(t, s.URI("postgres"), schema)
	noError(t, connectTo(t, s.URI("postgres")).Exec(t.Context(), "begin; create table uncommitted as select 'zqmark-orphan' as v").Close())
	s.MustSQL(t, "postgres", "create table flushed ()")
	caughtUp(t, n, s)
	bin := binOf(t, major)
	d := newEndpoint(t, n, "--pg-bin", bin)

	// The negative control: the script alone removes only the file that it truncates.
	const everything = `select string_agg(query_to_xml(format('select t::text from %s t', oid::regclass), false, false, '')::text, '') from pg_class
		where (relkind in ('r', 'm') or relname like 'pg\_stats%' or relname = 'pg_user_mappings') and relispopulated and has_table_privilege(oid, 'select')`
	control := d.branch(n, "create", "control")
	mustQuery(t, control, "set search_path = public, private;"+script)
	found := markersInRestore(t, n, "control")
	for kind := range strings.FieldsSeq("email toast dropped missing object mapping foreign orphan password") {
		if found[kind] == "" {
			t.Errorf("without erasure, the restore lacks the marker %q", kind)
		}
	}
	if !erasureMarker.MatchString(mustQuery(t, control, everything)) {
		t.Error("without erasure, SQL finds no marker")
	}

	created := n.Run(t.Context(), "branch", "create", "staging", "--endpoint", d.address(), "--init", scriptFile(t, "set search_path = public, private;"+script))
	if created.Code != 0 || !strings.Contains(created.Stderr, "unpopulated: public.of_foreign, public.of_of_foreign") {
		t.Fatalf("%+v", created)
	}
	if found := markersInRestore(t, n, "staging"); len(found) != 1 || found["object"] == "" {
		t.Errorf("the restore of the masked branch has markers %v, want only the large object", found)
	}
	staging := d.branch(n, "url", "staging")
	const modes = `select array(select (oid, tgenabled) from pg_trigger union select (oid, ev_enabled) from pg_rewrite order by 1)::text ||
		array(select fdwhandler from pg_foreign_data_wrapper order by oid)::text`
	want(t, staging, modes, mustQuery(t, s.URI("postgres"), modes))

	certificate := filepath.Join(t.TempDir(), "ci.pem")
	n.Must(t, "cert", "issue", "ci", "--role", "developer", "--source", "staging", "--out", certificate)
	for _, uri := range []string{staging, d.branch(n, "create", "pr", "--from", "staging", "--tls-cert", certificate)} {
		want(t, uri, "select count(*) from newsletter join emails on outer_fn = email", "20")
		want(t, uri, "select count(*) from pg_stats where tablename like 'newsletter%'", "2")
		if marker := erasureMarker.FindString(mustQuery(t, uri, everything)); marker != "" {
			t.Errorf("%s finds %s", uri, marker)
		}
	}
	if found := markersInRestore(t, n, "pr"); len(found) > 0 {
		t.Errorf("the restore of the developer's branch has markers %v", found)
	}
	for _, args := range [][]string{{"restore", filepath.Join(t.TempDir(), "copy")}, {"changes"}, {"page", "get", "postgres.public.customers", "0"}} {
		if r := n.Run(t.Context(), append(args, "--source", "staging", "--tls-cert", certificate)...); r.Code == 0 || erasureMarker.MatchString(r.Stdout+r.Stderr) {
			t.Errorf("a developer's %v: %+v", args, r)
		}
	}

	// The catalogs of this major version show what a refresh would add.
	s.MustSQL(t, "postgres", "create table added (a int) partition by list (a)", "create table added_1 partition of added default",
		"alter table customers add card text")
	caughtUp(t, n, s)
	mustName(t, n, 1, "public.added, public.customers.card", "branch", "reset", "staging", "latest")
}
