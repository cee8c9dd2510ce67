package prepare

import (
	"fmt"
	"os"
	"path/filepath"
	"regexp"
	"strings"
	"testing"

	"everpage/cmd/compute/sortorder"
	"everpage/deploy/test/pgtest"
	"everpage/wal/stream"
)

func TestNodeCausesNoErrorInTheLog(t *testing.T) { testNoErrorInTheLog(t, pgtest.DefaultMajor) }

func TestNodeCausesNoErrorInTheLog_Slow(t *testing.T) {
	for _, major := range []int{14, 16, 18} {
		t.Run(fmt.Sprint(major), func(t *testing.T) { testNoErrorInTheLog(t, major) })
	}
}

// Neither a prepared role nor one with REPLICATION alone tries what it may not do.
func testNoErrorInTheLog(t *testing.T, major int) {
	s := pgtest.New(t, pgtest.Config{Major: major, Settings: map[string]string{"app.tenant": "a"}})
	conninfo := func(role string) string { return fmt.Sprintf("host=127.0.0.1 port=%d user=%s", s.Port(), role) }
	script, err := Script(Request{Conninfo: conninfo("prepared"), Refusal: "the role does not exist"})
	succeed(t, err)
	_, err = s.Psql(t.Context(), "postgres", script, nil)
	succeed(t, err)
	s.MustSQL(t, "postgres", "CREATE ROLE bare LOGIN REPLICATION")
	askAsNode(t, conninfo("prepared"))
	askAsNode(t, conninfo("bare"))

	// The roles may neither read a file outside the data directory, nor some catalogs.
	names := filepath.Join(s.SocketDir(), "names")
	succeed(t, os.WriteFile(names, []byte("bare\n"), 0o644))
	rules := "local all all trust\nhost all,replication all all trust\nhost all @" + names + " all trust\n"
	if major >= 16 {
		rules += "include_dir " + s.SocketDir() + "\n"
		succeed(t, os.WriteFile(filepath.Join(s.SocketDir(), "more.conf"), nil, 0o644))
	}
	succeed(t, os.WriteFile(filepath.Join(s.DataDir(), "pg_hba.conf"), []byte(rules), 0o600))
	s.MustSQL(t, "postgres", "REVOKE SELECT ON pg_index FROM PUBLIC")
	askAsNode(t, conninfo("prepared"))

	log, err := os.ReadFile(s.LogFile())
	succeed(t, err)
	for _, line := range regexp.MustCompile(`(ERROR|FATAL|WARNING): .*`).FindAllString(string(log), -1) {
		if !strings.Contains(line, "the database system is starting up") {
			t.Error(line)
		}
	}
}

// askAsNode sends the recurring queries of a node.
func askAsNode(t *testing.T, conninfo string) {
	t.Helper()
	ctx := t.Context()
	_, err := stream.Preflight(ctx, stream.PlanOptions{Conninfo: conninfo, Cluster: "main", Node: "node1"})
	succeed(t, err)
	_, err = new(stream.Connector).ReadActivity(ctx, conninfo, stream.ServerIdentity{})
	succeed(t, err)

	sql, err := stream.Connect(ctx, conninfo, stream.SQL, "")
	succeed(t, err)
	defer sql.Close()
	files, err := stream.ReadFiles(ctx, sql, map[string][]byte{"postgresql.conf": []byte("app.tenant = 'a'\n")}, nil)
	succeed(t, err)
	if !regexp.MustCompile(`app.tenant = '?a`).Match(append(files.Files["postgresql.conf"], files.Files["postgresql.auto.conf"]...)) {
		t.Errorf("the custom setting is missing: %q", files.Files)
	}
	server := sortorder.Server{Major: sql.Major(), Query: sql.Query}
	candidates, err := server.Candidates(ctx)
	succeed(t, err)
	_, err = server.Try(ctx, candidates[:min(1, len(candidates))])
	succeed(t, err)

	replication, err := stream.Connect(ctx, conninfo, stream.Replication, "")
	succeed(t, err)
	defer replication.Close()
	for _, isNew := range []bool{true, false} {
		slot, err := stream.EnsureSlot(ctx, replication, "a_slot")
		succeed(t, err)
		if slot.Created != isNew {
			t.Errorf("created is %t, want %t", slot.Created, isNew)
		}
	}
	for range 2 {
		succeed(t, stream.DropSlot(ctx, replication, "a_slot"))
	}
}

func succeed(t *testing.T, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}
