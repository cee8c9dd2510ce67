package e2e

import (
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"regexp"
	"strings"
	"testing"

	"everpage/deploy/test/nodetest"
	"everpage/deploy/test/pgtest"
)

// Three nodes have a password file each, and only one of the files is kept up to date.
func TestPasswordIsRotated_Slow(t *testing.T) {
	t.Parallel()
	shortenTimers(t)
	s := pgtest.New(t, pgtest.Config{Settings: primarySettings(), HBA: []string{"host all,replication r 127.0.0.1/32 scram-sha-256"}})
	s.MustSQL(t, "postgres", "create role r superuser replication login password 'hidden1'")
	dir := t.TempDir()
	write := func(name, content string) string {
		file := filepath.Join(dir, name)
		noError(t, os.WriteFile(file, []byte(content), 0o600))
		return file
	}
	settings := func(node string) []string {
		primary := fmt.Sprintf("host=127.0.0.1 port=%d user=r dbname=postgres", s.Port())
		return []string{"--attach-primary", primary, "--attach-password-file", write(node, "hidden1\n")}
	}
	first := newNode(t, append(settings("node1"), "--shards", "4")...)
	waitState(t, first, "streaming", "")
	nodes := []*nodetest.Node{first, joinNode(t, "node2", first, settings("node2")...), joinNode(t, "node3", first, settings("node3")...)}
	replaced := func() (count int) {
		for _, n := range nodes {
			count += strings.Count(n.Log(), "has replaced it")
		}
		return count
	}
	awaitLogins := func(count int) {
		log := func() int {
			content, _ := os.ReadFile(s.LogFile())
			return strings.Count(string(content), "replication connection authorized: user=r application_name=everpage password")
		}
		before := log()
		eventually(t, "the password to be tried", func() (bool, string) { return log() >= before+count, "" })
	}
	s.MustSQL(t, "postgres", "alter system set log_connections = on", "select pg_reload_conf()")

	// A password that works stays, although a file is ahead of the primary.
	write("node2", "hidden2\r\n \r\n")
	awaitLogins(2)
	if replaced() != 0 {
		t.Fatal("a working password was replaced")
	}

	s.MustSQL(t, "postgres", "alter role r password 'hidden2'")
	s.MustSQL(t, "postgres", "select pg_terminate_backend(pid) from pg_stat_replication", "create table t ()")
	for _, n := range nodes {
		caughtUp(t, n, s)
	}
	awaitLogins(6) // by the nodes with the old file
	if count := replaced(); count != 1 {
		t.Errorf("the password was replaced %d times", count)
	}
	for _, n := range nodes {
		if strings.Contains(n.Log(), "hidden") {
			t.Errorf("the log has a password:\n%s", n.Log())
		}
		_ = filepath.WalkDir(n.Data(), func(path string, _ fs.DirEntry, _ error) error { // the callback has no errors
			if content, _ := os.ReadFile(path); strings.Contains(string(content), "password=hidden") {
				t.Errorf("%s has a password", path)
			}
			return nil
		})
	}
}

func TestUnusedKeysAreNamed(t *testing.T) {
	t.Parallel()
	file := filepath.Join(t.TempDir(), "everpage.yaml")
	noError(t, os.WriteFile(file, []byte("daily: 30\nmonthly: 12\n"), 0o600))
	n := newNode(t, "--config", file)
	if !regexp.MustCompile(`WARN .*daily, monthly`).MatchString(n.Log()) {
		t.Errorf("the log does not name the keys:\n%s", n.Log())
	}
	report := n.Run(t.Context(), "doctor").Stdout
	remedy := regexp.MustCompile(`WARNING settings.*daily, monthly\n.*\n.*run: everpage (.*)`).FindStringSubmatch(report)
	if remedy == nil {
		t.Fatalf("doctor does not name the keys:\n%s", report)
	}
	n.Must(t, strings.Fields(remedy[1])...)
}
