//go:build long

package e2e

import (
	"fmt"
	"os"
	"path/filepath"
	"regexp"
	"strings"
	"testing"

	"everpage/deploy/test/nodetest"
	"everpage/deploy/test/pgtest"
)

// TestRecoveredWithoutPassword: the store holds no password, so a node made of it says what it needs, and goes on when it is told.
func TestRecoveredWithoutPassword(t *testing.T) {
	t.Parallel()
	s := pgtest.New(t, pgtest.Config{Settings: primarySettings(),
		HBA: []string{"host all secret 127.0.0.1/32 scram-sha-256", "host replication secret 127.0.0.1/32 scram-sha-256"}})
	s.MustSQL(t, "postgres", "create role secret superuser replication login password 'right'", "create table t as select generate_series(1, 1000) i")
	conninfo := fmt.Sprintf("host=127.0.0.1 port=%d user=secret password=right dbname=postgres sslmode=disable", s.Port())
	b := newBackedUp(t)
	b.node.Must(t, "attach", conninfo, "--wait", "--quiet")
	caughtUp(t, b.node, s)
	backupList(t, b.node, "backup", "now")
	b.node.Kill9()
	n := b.recovered(t)
	waitFollow(t, n, "the message about the password", func(f nodetest.Follow) bool {
		return f.State != "streaming" && strings.Contains(f.Message, "password refused") && strings.Contains(f.Message, "attach again")
	})
	s.MustSQL(t, "postgres", "insert into t select generate_series(1, 1000)")

	report := n.Run(t.Context(), "doctor").Stdout
	remedy := regexp.MustCompile(`everpage attach '(.*)' --source default --password-file FILE`).FindStringSubmatch(report)
	if remedy == nil {
		t.Fatalf("doctor has no command for the recorded primary:\n%s", report)
	}
	file := filepath.Join(t.TempDir(), "password")
	noError(t, os.WriteFile(file, []byte("right"), 0o600))
	if out := n.Must(t, "attach", remedy[1], "--source", "default", "--password-file", file); strings.Contains(out, "import") {
		t.Errorf("attach announces an import: %s", out)
	}
	n.Must(t, "attach", conninfo, "--wait", "--quiet")
	restored(t, n)
	compareStopped(t, n, s)
}
