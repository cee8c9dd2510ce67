package main

import (
	"slices"
	"strings"
	"testing"

	"everpage/cmd/internal/hint"
)

// A command that is missing from hint's list would ignore EVERPAGE_SOURCE, and act on the default source.
func TestCommandsOfOneSource(t *testing.T) {
	others := []string{"serve", "node", "cluster", "cert", "source", "store", "clone", "branch", "mount", "version", "man", "wal dump", "wal verify", "bench ingest"}
	others = append(others, "backup copy", "backup forget-copy")
	for _, c := range leaves(newRoot()) {
		path := c.CommandPath()
		other := !strings.HasSuffix(path, " create") && slices.ContainsFunc(others, func(o string) bool { return strings.HasPrefix(path+" ", "everpage "+o+" ") })
		if hint.TakesSource(path) == other {
			t.Errorf("%s: TakesSource is %t", path, other)
		}
		want := path + " --source b"
		if other || path == "everpage sql" || path == "everpage primary" || path == "everpage branch create" {
			want = path
		}
		if got := hint.For("b", path); got != want {
			t.Errorf("the hint is %q, want %q", got, want)
		}
	}
}

func TestSourceFlag(t *testing.T) {
	for _, c := range []struct {
		env, args string
		want      int
	}{
		{"Odd Name", "info", exitUsage}, {"", "detach", exitUsage}, {"Odd Name", "info --source billing", exitUnreachable},
		{"Odd Name", "node list", exitUnreachable}, {"", "cert list", exitUnreachable}, {"Odd Name", "version", exitOK},
		{"billing", "node drain n2", exitUnreachable}, {"billing", "node drain n2 --source billing", exitUsage},
		{"billing", "cluster set replicas 1 --source billing", exitUsage},
		{"billing", "cert issue a --role reader", exitUsage}, {"billing", "cert issue a --role reader --source billing", exitUnreachable},
	} {
		t.Setenv("EVERPAGE_SOURCE", c.env)
		if code, err := invoke(t, t.Context(), append(strings.Fields(c.args), "--server", closed, "--timeout", "2s")...); code != c.want {
			t.Errorf("EVERPAGE_SOURCE=%q everpage %s: exit code %d, want %d: %v", c.env, c.args, code, c.want, err)
		}
	}
}
