package prepare

import (
	"errors"
	"fmt"
	"net/url"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/jackc/pgx/v5"

	"everpage/deploy/test/pgtest"
	pb "everpage/pageapi/pagepb/everpage/v1"
	"everpage/wal/stream"
)

// The script takes a server that refuses the node to one that lacks nothing, whatever the names contain.
func TestScriptPreparesServer(t *testing.T) {
	const odd = "a'b\"c\\ :d $$ `e` %s,é"
	const password = "it's \\ sécret²"
	s := pgtest.New(t, pgtest.Config{})
	s.MustSQL(t, "postgres", "CREATE DATABASE "+pgx.Identifier{odd}.Sanitize())
	hba := filepath.Join(s.DataDir(), "pg_hba.conf")
	succeed(t, os.WriteFile(hba, []byte("local all postgres trust\nhost all postgres all trust"), 0o600))
	s.MustSQL(t, "postgres", "ALTER SYSTEM SET wal_level = minimal", "ALTER SYSTEM SET max_wal_senders = 0")
	succeed(t, s.Restart(t.Context()))

	for _, c := range []struct{ role, database string }{{"replicator", ""}, {odd, odd}} {
		uri := url.URL{Scheme: "postgresql", User: url.UserPassword(c.role, password), Host: fmt.Sprint("127.0.0.1:", s.Port()), Path: "/" + c.database}
		options := stream.PlanOptions{Conninfo: uri.String(), Cluster: "main", Node: "node1"}
		_, refusal := stream.Preflight(t.Context(), options)
		if !stream.LoginRefused(refusal) {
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
		succeed(t, s.Restart(t.Context()))
		plan, err := stream.Preflight(t.Context(), options)
		succeed(t, err)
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
	for _, r.Conninfo = range []string{"host=db", "service=db user=r", "user='a\nb'", "user=/re", "user=r dbname=/db"} {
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

// The node logs in with every method, whether the server or the script has hashed the password.
func TestUnicodePasswords(t *testing.T) {
	s := pgtest.New(t, pgtest.Config{HBA: []string{"host all clear all password", "host all hashed,server,script all md5"}})
	s.MustSQL(t, "postgres", "CREATE USER clear; CREATE USER hashed; CREATE USER server; CREATE USER script")
	for _, password := range []string{"pass²", "ﬁx", "a\u200bb\u00ad", "\u00ad", "e\u0301", "²\U0001F130", "²\u05d0a", "😀\u00a0", "\u05d0\u00a0a"} {
		stored, err := verifier(password)
		succeed(t, err)
		s.MustSQL(t, "postgres", fmt.Sprintf(`ALTER USER script PASSWORD '%s'; ALTER USER server PASSWORD '%s';
			SET LOCAL password_encryption = md5; ALTER USER hashed PASSWORD '%[2]s'; ALTER USER clear PASSWORD '%[2]s'`, stored, password))
		for _, role := range []string{"clear", "hashed", "server", "script"} {
			conninfo := fmt.Sprintf("host=127.0.0.1 port=%d dbname=postgres require_auth=!none max_protocol_version=3.2", s.Port())
			conn, err := stream.Connect(t.Context(), conninfo+" user="+role+" password="+password, stream.SQL, "")
			if err != nil {
				t.Errorf("%+q: %v", password, err)
				continue
			}
			conn.Close()
		}
	}
}

// Quotes take the special meaning from all names that HBALine accepts.
func TestLinesNameRolesLiterally(t *testing.T) {
	roles := []string{"+other", "@other", "all", "a,other", "#a", `"other"`, `"`, `a\`}
	var lines []string
	for _, role := range roles {
		line, err := stream.HBALine(role, "", "all")
		succeed(t, err)
		lines = append(lines, line)
	}
	s := pgtest.New(t, pgtest.Config{HBA: lines})
	s.MustSQL(t, "postgres", "CREATE USER other")
	for _, role := range append(roles, "other") {
		uri := url.URL{Scheme: "postgresql", User: url.User(role), Host: fmt.Sprint("127.0.0.1:", s.Port()), Path: "/postgres"}
		conn, err := stream.Connect(t.Context(), uri.String(), stream.SQL, "")
		if err == nil {
			conn.Close()
		}
		matched := errors.Is(err, stream.ErrPassword) // the server's other lines say trust
		if matched != (role != "other") {
			t.Errorf("%q: %v", role, err)
		}
	}
}
