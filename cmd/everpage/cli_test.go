package main

import (
	"strings"
	"testing"
	"time"
)

func TestMistakesHaveTheirExitCode(t *testing.T) {
	for _, c := range []struct {
		args string
		want int
	}{
		{"frobnicate", exitUsage}, {"page gett", exitUsage}, {"page get base/5/1", exitUsage}, {"page get a.b.c.d 0", exitUsage}, {"page get base/x/1 0", exitUsage},
		{"page get base/5/1 minus", exitUsage}, {"page get base/5/1 4294967295", exitUsage}, {"page get base/5/1 0 --fork side", exitUsage},
		{"page get base/5/1 0 --lsn 16", exitUsage}, {"page get base/5/1 0 --lsn 0/0 --server " + closed, exitUsage},
		{"status --nope", exitUsage}, {"-o xml status", exitUsage}, {"serve", exitUsage}, {"wal verify --base x", exitUsage},
		{"lsn --lsn 0/1 --xid 4", exitUsage}, {"lsn --time yesteryear", exitUsage}, {"lsn --time -2h --timeout 2s --server " + closed, exitUnreachable}, {"status --timeout 2s --server " + closed, exitUnreachable},
		{"wal dump /nonexistent", exitFailed}, {"version", exitOK}, {"page --help", exitOK},
	} {
		if code, err := invoke(t, t.Context(), strings.Fields(c.args)...); code != c.want {
			t.Errorf("everpage %s: exit code %d (%v), want %d", c.args, code, err, c.want)
		}
	}
}

// A flag wins over the environment, which wins over the file.
func TestFlagsEnvironmentAndFile(t *testing.T) {
	file := configFile(t, "server: file:1\ntimeout: 3s\nquiet: true\nwal-keep-size: 7\n")
	complete := func(args ...string) (*globals, error) {
		status := find(t, newRoot(), "status")
		g := &globals{}
		g.flags(status.Flags())
		if err := status.ParseFlags(args); err != nil {
			t.Fatal(err)
		}
		return g, g.complete(status)
	}
	t.Setenv("EVERPAGE_CONFIG", file)
	t.Setenv("EVERPAGE_TIMEOUT", "4s")
	g, err := complete("--server", "flag:1")
	if err != nil {
		t.Fatal(err)
	}
	if g.server != "flag:1" || g.timeout != 4*time.Second || !g.quiet {
		t.Errorf("server %s, timeout %s, quiet %t: want flag:1 of the flag, 4s of the environment, true of the file", g.server, g.timeout, g.quiet)
	}
	t.Setenv("EVERPAGE_CONFIG", configFile(t, "serverr: typo:1\n"))
	if _, err := complete(); exitCode(err) != exitUsage || !strings.Contains(err.Error(), `unknown key "serverr"`) {
		t.Errorf("an unknown key in the file: %v", err)
	}
}

// Sizes are read alike wherever they are given; what can't be read is named, with an example.
func TestSizesOfFlagsEnvironmentAndFile(t *testing.T) {
	file := configFile(t, "disk-budget: 50GB\nmemtable-size: 33554432\ncache: 1.5GB\njoin: [a:1, b:2]\n")
	t.Setenv("EVERPAGE_CONFIG", file)
	t.Setenv("EVERPAGE_WAL_KEEP_SIZE", "512MiB")
	serve := find(t, newRoot(), "serve")
	g := &globals{}
	g.flags(serve.Flags())
	if err := serve.ParseFlags([]string{"--gc-rate", "64 MB"}); err != nil {
		t.Fatal(err)
	}
	if err := g.complete(serve); err != nil {
		t.Fatal(err)
	}
	for name, want := range map[string]string{"disk-budget": "50GB", "memtable-size": "32MB", "cache": "1536MB", "wal-keep-size": "512MB", "gc-rate": "64MB", "backup-rate": "0", "join": "[a:1,b:2]"} {
		if got := serve.Flags().Lookup(name).Value.String(); got != want {
			t.Errorf("--%s is %s, want %s", name, got, want)
		}
	}
	t.Setenv("EVERPAGE_WAL_KEEP_SIZE", "much")
	for _, args := range [][]string{{"serve", "--disk-budget", "50XB"}, {"serve"}, {"bench", "ingest", "--cache", "-1"}} {
		if code, err := invoke(t, t.Context(), args...); code != exitUsage || !strings.Contains(err.Error(), "50GB or 512MiB") {
			t.Errorf("%v: exit code %d, %v", args, code, err)
		}
	}
}
