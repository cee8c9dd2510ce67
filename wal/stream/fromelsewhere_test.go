package stream

import (
	"os"
	"path/filepath"
	"strings"
	"testing"
)

// TestConninfoFromElsewhere: the node's own password goes to nobody that a stranger names.
func TestConninfoFromElsewhere(t *testing.T) {
	t.Setenv("PGPASSWORD", "the node's own")
	file := filepath.Join(t.TempDir(), "pass")
	if err := os.WriteFile(file, []byte("*:*:*:*:the node's own\n"), 0o600); err != nil {
		t.Fatal(err)
	}
	t.Setenv("PGPASSFILE", file)
	for conninfo, password := range map[string]string{
		"host=evil.example user=x":                       "",
		"host=evil.example user=x options=":              "",
		"postgres://x:mi^ne@a.example:5432,b.example/db": "mi^ne",
		"postgres://x@a.example:5432,b.example/db":       "",
		"postgres://x@evil.example/db":                   "",
		"postgres://x:mine@db.example/db":                "mine",
		"host=db.example user=x password='it\\'s mine'":  "it's mine",
		"host=db.example user=x password=mine":           "mine",
	} {
		got, err := FromElsewhere(conninfo)
		if err != nil {
			t.Errorf("%s: %v", conninfo, err)
			continue
		}
		for _, mode := range []Mode{SQL, Replication} {
			cfg, err := parseConninfo(got, mode, "")
			if err == nil && (strings.Contains(cfg.Password, "node's own") || password != "" && cfg.Password != password) {
				t.Errorf("%s sends password %q", conninfo, cfg.Password)
			}
		}
	}
	for _, conninfo := range []string{
		"host=evil.example passfile=/root/.pgpass", "service=default servicefile=/root/.aws/credentials", "postgres://evil.example/db?sslkey=/etc/key",
		"host=/var/run/postgresql", "postgres://%2Fvar%2Frun%2Fpostgresql/db", "postgres:///db?host=/var/run/postgresql", "nonsense",
	} {
		if got, err := FromElsewhere(conninfo); err == nil {
			t.Errorf("%s is taken, as %s", conninfo, got)
		}
	}
}
