package e2e

import (
	"context"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"everpage/deploy/test/nodetest"
	"everpage/deploy/test/pgtest"
)

func withPatience(t *testing.T) context.Context {
	ctx, cancel := context.WithTimeout(t.Context(), patience)
	t.Cleanup(cancel)
	return ctx
}

// writeForServer writes a file that the server's account can read.
func writeForServer(t *testing.T, path, text string) {
	t.Helper()
	noError(t, os.WriteFile(path, []byte(text), 0o644))
	noError(t, os.Chmod(path, 0o644))
}

// loadHBA makes a server admit postgres, and others by these rules.
func loadHBA(t *testing.T, s *pgtest.Server, rules string) {
	t.Helper()
	const loaded = "select pg_conf_load_time()"
	before := s.MustSQL(t, "postgres", loaded)[0][0]
	writeForServer(t, filepath.Join(s.DataDir(), "pg_hba.conf"), "local all all trust\nhost all,replication postgres 127.0.0.1/32 trust\n"+rules+"\n")
	noError(t, s.Reload(t.Context()))
	eventually(t, "the server has read its files", func() (bool, string) { return s.MustSQL(t, "postgres", loaded)[0][0] != before, before })
}

// testPrimaryHBA compares the logins of everpage sql with those of the primary, which has the database shop.
func testPrimaryHBA(t *testing.T, n *nodetest.Node, s *pgtest.Server, p sqlProxy) {
	long := strings.Repeat("l", 63)
	s.MustSQL(t, "postgres", "create role staff", "create role shop", `create role "all" login password 'secret'`, "create role "+long+" login password 'secret'",
		"create role ann login replication noinherit password 'secret' in role staff", "grant shop to staff", "create role root login superuser password 'secret'",
		"set password_encryption = md5", "create role old login password 'secret'", "select pg_create_restore_point('logins')")
	caughtUp(t, n, s)
	outside := s.SocketDir()
	writeForServer(t, filepath.Join(s.DataDir(), "names"), "nobody, # all\n@"+outside+"/more\n")
	writeForServer(t, filepath.Join(outside, "more"), "+staff\n")
	writeForServer(t, filepath.Join(outside, "a.conf"), "host all @more all reject\n")
	writeForServer(t, filepath.Join(outside, "b.conf"), "host all ann,root all md5\n")
	const rest = "\nhost all,replication all all md5"
	files := []string{
		"host shop ann,\\\n " + long + " 127.0.0.0 255.0.0.0 reject # root" + rest,
		"host all +staff 127.0.0.1/32 md5\nhost replication +shop ::1/128 md5\nhost all \"all\" samehost password",
		"host samerole all samenet md5\nhost replication root all md5\nhost sameuser,\"replication\" all all md5",
		"hostssl all all all reject\nhostgssenc all all all reject\nhostnossl all all all scram-sha-256",
		"host all,replication @names all reject" + rest,
		"host all \"/^(a|r\\w{1,3}$)\" all reject\nhost /^sh /(?i)OLD all reject" + rest,
	}
	if s.Major() >= 16 {
		files = append(files, "include_if_exists none\ninclude_dir \""+outside+"\"", "include \""+outside+"/b.conf\"")
	}
	for _, rules := range files {
		loadHBA(t, s, rules)
		if bad := s.MustSQL(t, "postgres", "select error from pg_hba_file_rules where error !~ 'SSL|GSS'"); len(bad) > 0 {
			t.Fatalf("%q: %v", rules, bad)
		}
		for _, login := range [][2]string{{"ann"}, {"root"}, {"all"}, {"old"}, {long + "x"}, {"ann", "replication=true"}, {"root", "replication=on"}} {
			database := "shop@logins"
			if login[1] != "" {
				database = "shop"
			}
			if got, want := loginState(t, p.port, login[0], database, login[1]), loginState(t, s.Port(), login[0], "shop", login[1]); got != want {
				t.Errorf("%q: login %q: %s, but the primary says %s", rules, login, got, want)
			}
		}
	}

	// The rules of the moment count, too. A reload writes no WAL, so only a later record that the node has read separates
	// the restore point from the next rules.
	loadHBA(t, s, "host all ann all reject"+rest)
	s.MustSQL(t, "postgres", "select pg_create_restore_point('rejected')", "create role later")
	caughtUp(t, n, s)
	if got := loginState(t, p.port, "ann", "shop@logins"); got != "28000" {
		t.Errorf("a role that is rejected today: %s", got)
	}
	loadHBA(t, s, rest)
	if then, before := loginState(t, p.port, "ann", "shop@rejected"), loginState(t, p.port, "ann", "shop@logins"); then != "28000" || before != "ok" {
		t.Errorf("a role at a moment at which it was rejected: %s, and before that: %s", then, before)
	}
	if strings.Contains(p.log(), "WARN") {
		t.Errorf("a warning although the rules are known:\n%s", p.log())
	}

	// The node keeps streaming, but can no longer ask for the file.
	writeForServer(t, filepath.Join(s.DataDir(), "pg_hba.conf"), "local all all trust\nhost replication postgres 127.0.0.1/32 trust\n")
	noError(t, s.Reload(t.Context()))
	eventually(t, "a warning that the last known rules apply", func() (bool, string) {
		return loginState(t, p.port, "ann", "shop@logins") == "ok" && strings.Contains(p.log(), "last known version applies") && strings.Contains(p.log(), "--hba"), p.log()
	})
}

// Where the node may not read the primary's files, only the rules of --hba admit its roles.
func TestSQLWithoutPrimaryHBA(t *testing.T) {
	t.Parallel()
	n := newNode(t)
	s := pgtest.New(t, pgtest.Config{Settings: primarySettings(), HBA: []string{"host replication ann all reject"}})
	s.MustSQL(t, "postgres", "create role follower login replication", "create role ann login replication password 'secret'", "create role bob login replication password 'secret'")
	n.Must(t, "attach", conninfoAs(s.Port(), "follower", "postgres"), "--wait", "--quiet")
	s.MustSQL(t, "postgres", "select pg_create_restore_point('then')", "create role later login replication password 'secret'")
	caughtUp(t, n, s)
	h := newCloneHome(t, n)
	expect := func(p sqlProxy, role, want string, more ...string) {
		t.Helper()
		if got := loginState(t, p.port, role, "postgres", append(more, "replication=true")...); got != want {
			t.Errorf("%s with %q: %s, want %s", role, more, got, want)
		}
	}
	p := startSQLProxy(t, n, h)
	if !strings.Contains(p.log(), "WARN") || !strings.Contains(p.log(), "--hba") {
		t.Errorf("no warning names --hba:\n%s", p.log())
	}
	expect(p, "ann", "28000")
	expect(p, "bob", "28000") // the base backup's rules admit it, but the primary may have others by now

	file := filepath.Join(t.TempDir(), "hba.conf")
	writeForServer(t, file, "host replication all all trust")
	p = startSQLProxy(t, n, h, "--hba", file)
	expect(p, "bob", "ok")
	expect(p, "bob", "28P01", "password=wrong") // although the line says trust
	expect(p, "later", "ok")
	expect(p, "later", "22023", "options=--everpage.at=then")

	writeForServer(t, file, "host replication ann")
	refused(t, n, 2, []string{"--hba", "line 1"}, "sql", "--hba", file, "--clones", h.Dir)
	writeForServer(t, file, "hostssl replication ann all md5\nhost replication bob all ldap ldapserver=x ldapprefix=y")
	p = startSQLProxy(t, n, h, "--hba", file)
	expect(p, "ann", "ok", "sslmode=require")
	expect(p, "ann", "28000")
	expect(p, "bob", "28000")
	if strings.Contains(p.log(), "WARN") {
		t.Errorf("a warning although --hba is given:\n%s", p.log())
	}
	writeForServer(t, file, "hostssl replication ann all md5\nnonsense")
	expect(p, "ann", "28000", "sslmode=require")

	// The refusal's other advice.
	p = startSQLProxy(t, n, h)
	wantText(t, n.Run(t.Context(), "doctor").Stdout, "attach CONNINFO --dry-run --script")
	file = filepath.Join(t.TempDir(), "prepare.sql")
	script := n.Run(t.Context(), "attach", conninfoAs(s.Port(), "follower", "postgres"), "--dry-run", "--script").Stdout
	writeForServer(t, file, script)
	_, err := s.Client(t.Context(), "psql", "-X", "-v", "ON_ERROR_STOP=1", "-f", file, "postgres")
	noError(t, err)
	eventually(t, "the primary's rules apply", func() (bool, string) {
		return loginState(t, p.port, "bob", "postgres", "replication=true") == "ok", script + p.log()
	})
	expect(p, "ann", "28000")
}
