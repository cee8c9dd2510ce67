//go:build long

package e2e

import (
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"

	"everpage/deploy/test/pgtest"
)

// TestBranchesUnderRealClients gives the printed connection string to the programs in testdata/orm/url.
func TestBranchesUnderRealClients(t *testing.T) {
	apps, tools := installORMs(t, "--all")
	bin := binOf(t, pgtest.DefaultMajor)
	n, s := newNode(t), newPrimary(t)
	s.MustSQL(t, "postgres", "create role app login", "create database shop owner app")
	s.MustSQL(t, "shop", "set role app", "create table orders (id int primary key)", "insert into orders select generate_series(1, 100)",
		"select lo_from_bytea(0, 'invoice')")
	attach(t, n, s)
	caughtUp(t, n, s)
	d, forwarder := newEndpoint(t, n), newEndpoint(t, n)
	d.branch(n, "create", "staging", "--init", scriptFile(t, "select 1"), "--accept", "unmasked")
	certificate := filepath.Join(t.TempDir(), "ci.pem")
	n.Must(t, "cert", "issue", "ci", "--role", "developer", "--source", "staging", "--quota", "1", "--out", certificate)
	pr := d.branch(n, "create", "pr-1", "--from", "staging", "--tls-cert", certificate)

	for who, uri := range map[string]string{"admin": d.branch(n, "create", "dev"), "developer": pr} {
		for _, c := range []struct{ name, script, lastLine string }{
			{"django", `export DJANGO_SETTINGS_MODULE=django_settings; python -m django migrate
				python -m django test --noinput --parallel 2 django_tests 2>&1 | tee /dev/stderr | grep -c '^Cloning'`, "2"},
			{"alembic", `python "$APPS/alembic_upgrade.py"`, "100"},
			{"activerecord", `ruby "$APPS/activerecord.rb"`, "100 shop_test"},
			{"sequelize", `node "$APPS/sequelize_sync.js"`, "1"},
			{"jdbc", `java -cp /usr/share/java/postgresql.jar "$APPS/Metadata.java"`, "shop id 1"},
			{"pg_restore", `createdb --maintenance-db "$DATABASE_URL" shop_copy
				pg_dump -Fc "$DATABASE_URL" | pg_restore --exit-on-error -d "${DATABASE_URL}_copy"
				psql -XAtq "$DATABASE_URL" -c '\c shop_copy' -c 'select current_database(), count(*) from orders'`, "shop_copy|100"},
			{"pg_dumpall", `login=${DATABASE_URL%@*} # pg_dumpall does not pass the password of a URL to pg_dump
				PGPASSWORD=${login##*:} pg_dumpall --no-role-passwords -d "$DATABASE_URL" | grep -c '^CREATE DATABASE shop '`, "1"},
		} {
			t.Run(who+"/"+c.name, func(t *testing.T) {
				cmd := exec.CommandContext(t.Context(), "bash", "-euo", "pipefail", "-c", c.script)
				cmd.Dir, cmd.Stderr = t.TempDir(), t.Output()
				cmd.Env = append(os.Environ(), "DATABASE_URL="+uri, "PGHOST="+cmd.Dir, "APPS="+apps+"/url", "PYTHONPATH="+apps+"/url",
					"PYTHONPYCACHEPREFIX="+tools+"/pycache", "NODE_PATH="+tools+"/node_modules", "PATH="+bin+":"+tools+"/bin:"+os.Getenv("PATH"))
				if out, err := cmd.Output(); err != nil || !strings.HasSuffix("\n"+string(out), "\n"+c.lastLine+"\n") {
					t.Errorf("error: %v; want the last line %q:\n%s", err, c.lastLine, out)
				}
			})
		}
	}

	t.Run("verifying clients", func(t *testing.T) {
		rootCert := filepath.Join(t.TempDir(), "the ca.crt")
		run := func(client string, command ...string) string {
			args := []string{"exec", "pr-1", "--tls-cert", certificate, "--verify-with", client, "--root-cert", rootCert, "--"}
			return d.branch(n, append(args, command...)...)
		}
		if got := run("node-postgres", "env", "NODE_PATH="+tools+"/node_modules", "node", apps+"/url/verified.js"); got != "true 100" {
			t.Errorf("node-postgres: %s", got)
		}
		if got := run("jdbc", "java", "-cp", "/usr/share/java/postgresql.jar", apps+"/url/Count.java"); got != "100" {
			t.Errorf("JDBC: %s", got)
		}
	})

	t.Run("logins of a developer", func(t *testing.T) {
		mustQuery(t, pr, "create database extra")
		mustQuery(t, pr, "select pg_create_restore_point('past'), txid_current()")
		for _, c := range []struct{ uri, target string }{{pr, ""}, {forwarder.through(pr), ""}, {pr, "@past"}} {
			want(t, withLogin(c.uri, "app.pr-1", "shop"+c.target), whoAndWhere, "app shop")
			want(t, withLogin(c.uri, "branch_pr-1", "extra"+c.target), whoAndWhere, "branch_pr-1 extra")
			for _, role := range []string{"everpage_superuser", "pg_read_server_files", "nobody"} {
				queryFails(t, withLogin(c.uri, role+".pr-1", "shop"+c.target), "select", "password authentication failed")
			}
		}
		if len(forwarder.writers()) > 0 {
			t.Error("a refused login has moved the server")
		}
	})

	t.Run("revocation ends sessions in the past", func(t *testing.T) {
		past := connectTo(t, pr+"@latest")
		n.Must(t, "cert", "revoke", "ci")
		eventually(t, "the session ends", func() (bool, string) { return past.Ping(t.Context()) != nil, "" })
		queryFails(t, pr+"@latest", "select", "revoked")
	})
}
