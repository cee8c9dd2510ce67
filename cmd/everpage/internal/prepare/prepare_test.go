package prepare

import (
	"fmt"
	"net/url"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"everpage/deploy/test/pgtest"
	pb "everpage/pageapi/pagepb/everpage/v1"
	"everpage/wal/stream"
)

// The script takes a server that refuses the node to one that lacks nothing, whatever the names contain.
func TestScriptPreparesServer(t *testing.T) {
	const odd = "a'b\"c\\ :d $$ `e` %s,é"
	const password = "it's \\ sécret"
	s := pgtest.New(t, pgtest.Config{})
	s.MustSQL(t, "postgres", `CREATE DATABASE "`+strings.ReplaceAll(odd, `"`, `""`)+`"`)
	hba := filepath.Join(s.DataDir(), "pg_hba.conf")
	if err := os.WriteFile(hba, []byte("local all postgres trust\nhost all postgres all trust"), 0o600); err != nil {
		t.Fatal(err)
	}
	restart := func() {
		if err := s.Restart(t.Context()); err != nil {
			t.Fatal(err)
		}
	}
	s.MustSQL(t, "postgres", "ALTER SYSTEM SET wal_level = minimal", "ALTER SYSTEM SET max_wal_senders = 0")
	restart()

	for _, c := range []struct{ role, database string }{{"replicator", ""}, {odd, odd}} {
		uri := url.URL{Scheme: "postgresql", User: url.UserPassword(c.role, password), Host: fmt.Sprint("127.0.0.1:", s.Port()), Path: "/" + c.database}
		options := stream.PlanOptions{Conninfo: uri.String(), Cluster: "main", Node: "node1"}
		_, refusal := stream.Preflight(t.Context(), options)
		if refusal == nil || !LoginRefused(refusal) {
			t.Fatalf("before the script: %v", refusal)
		}
		script, err := Script(Request{Conninfo: options.Conninfo, Refusal: refusal.Error()})
		if err != nil || strings.Contains(script, "sécret") {
			t.Fatalf("%v\n%s", err, script)
		}
		for range 2 {
			if _, err := s.Psql(t.Context(), "template1", script, nil); err != nil {
				t.Fatalf("%v\n%s", err, script)
			}
		}
		restart()
		plan, err := stream.Preflight(t.Context(), options)
		if err != nil {
			t.Fatal(err)
		}
		for _, n := range plan.Needs {
			if n.State == stream.Missing || n.State == stream.Unknown || len(n.Fix) > 0 {
				t.Errorf("%s: %+v", c.role, n)
			}
		}
	}
	if lines := s.MustSQL(t, "postgres", "SELECT type FROM pg_hba_file_rules"); len(lines) != 4 {
		t.Errorf("pg_hba.conf has the lines %q", lines)
	}
	if rows := s.MustSQL(t, "postgres", "SELECT pg_has_role('replicator', 'pg_read_server_files', 'usage')"); rows[0][0] != "f" {
		t.Error("the role may read all files, although pg_hba.conf is in the data directory")
	}
}

func TestScriptHasOnlyWhatIsMissing(t *testing.T) {
	r := Request{Conninfo: "host=db user=r password=x", Checks: []*pb.Preflight{{Name: stream.NeedRole, Level: "ok"}, {Name: stream.NeedGrants, Level: "ok"}}}
	if script, err := Script(r); script != "" || err != nil {
		t.Errorf("%v\n%s", err, script)
	}
	r.AllowFrom = []string{"10.0.0.0/24"}
	script, err := Script(r)
	if err != nil || !strings.Contains(script, "host replication,postgres r 10.0.0.0/24 scram-sha-256") || strings.Contains(script, " ROLE ") {
		t.Errorf("%v\n%s", err, script)
	}
	for _, r.Conninfo = range []string{"host=db", "service=db user=r", "user='a\nb'"} {
		if script, err := Script(r); err == nil {
			t.Errorf("%q:\n%s", r.Conninfo, script)
		}
	}
}

func TestParseNetwork(t *testing.T) {
	for text, want := range map[string]string{
		"10.0.0.5": "10.0.0.5/32", " 10.0.0.5/24": "10.0.0.0/24", "::1": "::1/128", "samenet": "samenet", "": "", "10.0.0.0/8 trust": "",
	} {
		if got, err := ParseNetwork(text); got != want || (err == nil) != (want != "") {
			t.Errorf("%q: %q, %v", text, got, err)
		}
	}
}
