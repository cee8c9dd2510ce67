package e2e

import (
	"crypto/ed25519"
	"crypto/rand"
	"crypto/x509"
	"encoding/pem"
	"errors"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"

	"github.com/jackc/pgx/v5/pgconn"

	"everpage/deploy/test/pgtest"
)

func TestRejectedHBA(t *testing.T) {
	t.Parallel()
	n, s := newNode(t), newPrimary(t)
	s.MustSQL(t, "postgres", "create role ann login replication password 'secret'", "create role bob login replication password 'secret'",
		"create role follower login replication in role pg_read_all_settings",
		"grant execute on function pg_read_binary_file(text, bigint, bigint, boolean) to follower")
	const follower = "host all,replication follower 127.0.0.1/32 trust\n"
	const valid, typo = follower + "host replication ann all md5", follower + "host replication bob all md5\n"
	const subtle = "host all all all ldap" // only the server knows that this lacks options
	loadHBA(t, s, valid)
	loadHBA(t, s, typo+subtle)
	s.MustSQL(t, "postgres", "alter role follower superuser")
	n.Must(t, "attach", conninfoAs(s.Port(), "follower", "postgres"), "--wait", "--quiet")
	p := startSQLProxy(t, n, newCloneHome(t, n))
	expect := func(rules, want string) {
		t.Helper()
		loadHBA(t, s, rules)
		ann, bob := loginState(t, p.port, "ann", "postgres", "replication=true"), loginState(t, p.port, "bob", "postgres", "replication=true")
		if got := ann + " " + bob; got != want {
			t.Errorf("%q: the logins are %s, want %s", rules, got, want)
		}
	}
	expect(typo+subtle, "28000 28000") // no valid version is known
	expect(valid, "ok 28000")
	expect(typo+subtle, "ok 28000")
	s.MustSQL(t, "postgres", "alter role follower nosuperuser")
	for _, line := range []string{"local all all pear", "host all all all scram-sha256", "host all all all md5 map=x", "host all @absent all md5"} {
		expect(typo+line, "ok 28000")
	}
	expect(typo, "28000 ok")
}

func TestCertificatesScriptsAndPasswords(t *testing.T) {
	t.Parallel()
	n := newNode(t)
	s := pgtest.New(t, pgtest.Config{Settings: primarySettings(), HBA: []string{"host all app all scram-sha-256"}})
	s.MustSQL(t, "postgres", "create table t as select 1 a", "create role app superuser login password 'secret'")
	attach(t, n, s)
	file := func(content string) string {
		path := filepath.Join(t.TempDir(), "file")
		writeForServer(t, path, content)
		return path
	}

	// An Ed25519 certificate allows no channel binding. A session through a second endpoint must not end those of the first.
	key := ed25519.NewKeyFromSeed(make([]byte, ed25519.SeedSize))
	der, err := x509.CreateCertificate(rand.Reader, &x509.Certificate{}, &x509.Certificate{}, key.Public(), key)
	secret, keyErr := x509.MarshalPKCS8PrivateKey(key)
	noError(t, errors.Join(err, keyErr))
	cert := file(string(pem.EncodeToMemory(&pem.Block{Type: "CERTIFICATE", Bytes: der})) + string(pem.EncodeToMemory(&pem.Block{Type: "PRIVATE KEY", Bytes: secret})))
	utf16 := file("\xff\xfe" + strings.Join(strings.Split("host all all all md5\r\n", ""), "\x00") + "\x00")
	first, second := newEndpoint(t, n, "--tls-cert", cert, "--tls-key", cert), newEndpoint(t, n, "--hba", utf16)
	dev := first.branch(n, "create", "dev")
	conn, err := pgconn.Connect(t.Context(), dev)
	noError(t, err)
	defer conn.Close(t.Context())
	want(t, second.through(dev), "select count(*) from pg_stat_activity where pid <> pg_backend_pid() and usename = user", "1")

	refused(t, n, 1, []string{"line 1", "backslash"}, "branch", "create", "masked", "--endpoint", first.address(), "--init", file("\\set a b\nselect"))

	rescue := func() *exec.Cmd {
		cmd := exec.CommandContext(t.Context(), everpage, "rescue", "--server", n.Address(), "--clones", first.home.Dir,
			"--table", "t", "--into", fmt.Sprintf("host=127.0.0.1 port=%d user=app dbname=postgres", s.Port()))
		cmd.Env = append(os.Environ(), "PGPASSWORD=", "PGPASSFILE="+file("\ufeff*:*:*:app:secret\n"))
		return cmd
	}
	if out, err := rescue().CombinedOutput(); err == nil || !strings.Contains(string(out), "byte order mark") {
		t.Errorf("without a terminal: %v: %s", err, out)
	}
	if out, code := onTerminal(t, rescue(), true, true, "secret"); code != 0 || !strings.Contains(out, "Password for user app:") {
		t.Errorf("on a terminal: exit code %d: %s", code, out)
	}
}
