package main

import (
	"strings"
	"testing"
)

func TestNodeFileSelectsItsNode(t *testing.T) {
	const node = "data: /d\nlisten: 127.0.0.1:6430\ntls-cert: /node.crt\ntls-key: /node.key\n"
	expect := func(command, file, flag, want string) {
		t.Helper()
		flags, _, err := parsed(t, append(strings.Fields(command), "--config", configFile(t, file))...)
		if got := flags.Lookup(flag).Value.String(); err != nil || got != want {
			t.Errorf("%s with %q: --%s is %q, want %q; error %v", command, file, flag, got, want, err)
		}
	}
	for _, command := range []string{"status", "retention set", "backup copy", "sql"} {
		expect(command, node, "server", "127.0.0.1:6430")
	}
	for _, wildcard := range []string{"", "0.0.0.0", "[::]"} {
		expect("status", "data: /d\nlisten: '"+wildcard+":6430'", "server", "127.0.0.1:6430")
	}
	expect("status", "join: a:1\nlisten: 10.0.0.5:5430", "server", "10.0.0.5:5430")
	expect("status", "data: /d", "server", "127.0.0.1:5430")
	expect("status", node, "tls-cert", "/node.crt")
	expect("sql", node, "listen", "127.0.0.1:5433")
	expect("sql", node, "tls-cert", "/node.crt")
	expect("sql", "listen: a:1", "listen", "a:1")
	expect("sql", "listen: a:1", "server", "127.0.0.1:5430")
	expect("serve", node, "listen", "127.0.0.1:6430")
	expect("serve", node, "tls-cert", "/node.crt")
	expect("status --server a:1", node, "server", "a:1")
	expect("status", node+"server: a:1", "server", "a:1")
	t.Setenv("EVERPAGE_SERVER", "a:1")
	expect("status", node, "server", "a:1")
}

func TestUncertainNodeGetsAWarning(t *testing.T) {
	t.Setenv("EVERPAGE_LISTEN", "127.0.0.1:7430")
	for file, cause := range map[string]string{
		"listen: 127.0.0.1:6430":           "listen but no data",
		"data: /d\nlisten: 6430":           "missing port",
		"data: /d\nlisten: 127.0.0.1:6430": "EVERPAGE_LISTEN",
	} {
		g := &globals{}
		root := g.newRoot()
		var messages strings.Builder
		root.SetErr(&messages)
		g.config = configFile(t, file)
		if err := g.complete(root); err != nil {
			t.Fatal(err)
		}
		if !strings.Contains(messages.String(), cause) {
			t.Errorf("%q: the warning is %q", file, &messages)
		}
	}
}
