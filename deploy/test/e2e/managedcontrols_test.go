package e2e

// This file tests how an operator and a client meet "everpage primary".

import (
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"syscall"
	"testing"

	"everpage/deploy/test/primarytest"
)

func TestOperatorControls_Slow(t *testing.T) {
	t.Parallel()
	m := newManaged(t, 1)
	first := m.newAgent()
	first.Wrapper = []string{"env", "-u", "LANG", "-u", "LC_ALL", "-u", "LC_CTYPE"}
	noError(t, os.MkdirAll(filepath.Join(first.Home(), "lost+found"), 0o700))
	m.createOn(first)
	want(t, m.url(), "select upper('é')", "É")

	m.must("alter system set work_mem = '9MB'")
	first.Signal(syscall.SIGHUP)
	eventually(t, "the server has reloaded", func() (bool, string) { return mustQuery(t, m.url(), "show work_mem") == "9MB", "" })

	rules := textOfFile(t, filepath.Join(first.Home(), "data", "pg_hba.conf"))
	m.writeHBA(first, rules+"hostsl all all all trust\n")
	wantText(t, diagnosed(t, m.node(), "kept files", "would admit only its local socket").Cause, "hostsl")
	refused(t, m.node(), 1, []string{"hostsl", "--force"}, "history", "fail-over")
	m.writeHBA(first, rules)
	eventually(t, "the fault has ended", func() (bool, string) {
		report := m.node().Run(t.Context(), "doctor").Stdout
		return !strings.Contains(report, "local socket"), report
	})

	status := exec.CommandContext(withPatience(t), everpage, "status")
	status.Dir = first.Home()
	out, err := status.CombinedOutput()
	if err != nil || !strings.Contains(string(out), first.Address) {
		t.Errorf("status in the command's directory: %v: %s", err, out)
	}

	second, third := m.addSpare(), m.addSpare()
	refused(t, m.node(), 1, []string{"there is no spare"}, "history", "fail-over", "--to", "nowhere")
	refused(t, m.node(), 1, []string{"already runs"}, "history", "fail-over", "--to", first.Address)
	refused(t, m.node(), 1, []string{"specify one of those"}, "history", "fail-over", "--to", "127.0.0.1")
	for _, successor := range []*primarytest.Agent{third, second, third} {
		m.awaitSpare(successor)
		wantText(t, m.node().Must(t, "history", "fail-over", "--to", successor.Address), successor.Home())
		want(t, primarytest.URL(successor), "select pg_is_in_recovery()", "f") // at the first attempt
	}
}

func TestServerHasTheClustersCertificate_Slow(t *testing.T) {
	t.Parallel()
	m := newManaged(t, 1)
	first := m.newAgent()
	first.Args = append(first.Args, "--alias", "db.example")
	m.createOn(first)
	want(t, m.url(), "select string_agg(type, ' ') from pg_hba_file_rules where address = 'all'", "hostssl")
	authority := filepath.Join(t.TempDir(), "ca.pem")
	noError(t, os.WriteFile(authority, []byte(m.node().Must(t, "cert", "authority")), 0o600))
	// libpq connects to the address, and verifies the name.
	login := func(c *primarytest.Agent, name string) error {
		host, port, _ := strings.Cut(c.Address, ":")
		conninfo := fmt.Sprintf("host=%s hostaddr=%s port=%s user=postgres sslmode=verify-full sslrootcert=%s", name, host, port, authority)
		psql := exec.CommandContext(withPatience(t), filepath.Join(m.bin, "psql"), "-X", "-c", "select", conninfo)
		psql.Env = append(os.Environ(), "PGPASSWORD="+primarytest.Password)
		if out, err := psql.CombinedOutput(); err != nil {
			return fmt.Errorf("%w: %s", err, out)
		}
		return nil
	}
	noError(t, login(first, "db.example"))
	noError(t, login(first, "127.0.0.1"))
	wantText(t, fmt.Sprint(login(first, "other.example")), "does not match host name")

	second := m.newAgentIn(sharedDirectory(t), fmt.Sprint("127.0.0.2:", freePort(t)))
	m.startSpare(second)
	eventually(t, "the certificate names the spare", func() (bool, string) { return login(first, "127.0.0.2") == nil, "" })
	noError(t, first.Stop())
	m.awaitHolder(second)
	noError(t, login(second, "127.0.0.2"))
	noError(t, login(second, "db.example"))
	want(t, m.url(), "select count(*) from pg_file_settings where name = 'listen_addresses' and error is not null", "0")

	data := filepath.Join(second.Home(), "data")
	own := exec.CommandContext(withPatience(t), "openssl", "req", "-x509", "-nodes", "-newkey", "rsa:2048", "-subj", "/CN=own.example",
		"-keyout", filepath.Join(data, "server.key"), "-out", filepath.Join(data, "server.crt"))
	noError(t, own.Run())
	noError(t, os.WriteFile(authority, []byte(textOfFile(t, filepath.Join(data, "server.crt"))), 0o600))
	m.startSpare(first)
	noError(t, second.Stop())
	m.awaitHolder(first)
	noError(t, login(first, "own.example"))
}
