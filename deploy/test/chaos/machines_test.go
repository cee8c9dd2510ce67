package main

import (
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"

	"everpage/deploy/test/internal/netns"
	"everpage/deploy/test/nodetest"
	"everpage/deploy/test/pgtest"
)

// TestOpenClusterGetsCertificatesAcrossMachines_Slow: each node has a network of its own, so no socket of the machine helps. An open cluster gets certificates by tokens, one
// node after the other, while it follows and is read from. Then nobody gets in without one.
func TestOpenClusterGetsCertificatesAcrossMachines_Slow(t *testing.T) {
	r := newMachines(t, nodeCount+1)
	ctx := t.Context()
	t.Setenv("EVERPAGE_INSECURE", "true") // for commands; nodes are told by their arguments
	common := []string{"--dead-after", "30s", "--segment-blocks", "64"}
	config := nodetest.Config{Binary: r.o.binary, Data: filepath.Join(r.o.dir, "nodes"), Env: []string{"EVERPAGE_INSECURE=false", certificateEnv + "="}}
	config.Args = append([]string{"--insecure", "--shards", "8", "--replicas", "3"}, common...)
	var err error
	r.cluster, err = nodetest.StartCluster(ctx, nodeCount, config, func(i int, c *nodetest.Config) { r.place(i, c) })
	if err != nil {
		t.Fatal(err)
	}
	first := r.cluster.Nodes[0]
	first.Must(t, "attach", strings.Replace(r.primary.URI("postgres"), "127.0.0.1", r.net.Host(), 1), "--wait", "--quiet")
	must := func(err error) {
		t.Helper()
		if err != nil {
			t.Fatalf("%v%s", err, r.logs())
		}
	}
	must(r.settled(ctx))
	r.readers, err = startReaders(ctx, strings.Split(r.cluster.Addresses(), ","), 1)
	must(err)
	must(r.relations(ctx))
	must(r.settled(ctx))

	there := func(args ...string) string {
		t.Helper()
		out, err := r.onMachine(ctx, 0, first.Address(), args...)
		must(err)
		return string(out)
	}
	newToken := func() { must(os.WriteFile(r.token(), []byte(there("node", "token")), 0o600)) }
	there("cert", "init")
	for i, n := range r.cluster.Nodes {
		newToken()
		must(n.Stop())
		n.SetArgs(append([]string{"--node", fmt.Sprintf("node%d", i+1), "--token-file", r.token()}, common...)...)
		must(n.StartAgain(ctx))
		must(r.settled(ctx))
	}
	if tally := r.readers.tally(); tally.read == 0 || len(tally.wrong)+len(tally.errors) > 0 {
		t.Errorf("%d pages were read meanwhile, wrong %v, errors %v", tally.read, tally.wrong, tally.errors)
	}
	there("cluster", "set", "tls", "required")
	if res := first.Run(ctx, "status"); res.Code == 0 {
		t.Error("somebody on another machine gets in without TLS")
	}
	t.Setenv("EVERPAGE_INSECURE", "false")
	if res := first.Run(ctx, "status"); res.Code == 0 || !strings.Contains(res.Stderr, "--tls-cert") {
		t.Errorf("somebody on another machine gets in without a certificate, or is not told what helps: %s", res.Stderr)
	}

	// Another machine needs a token, and one that was not used. The last one was, by node3.
	join := func(token ...string) error {
		c := config
		c.Data = filepath.Join(t.TempDir(), "node4")
		c.Args = append(append([]string{"--node", "node4", "--join", first.Address()}, token...), common...)
		r.place(nodeCount, &c)
		n, err := nodetest.Start(ctx, c)
		if err == nil {
			r.cluster.Nodes = append(r.cluster.Nodes, n)
		}
		return err
	}
	if err := join(); err == nil || !strings.Contains(err.Error(), "everpage node token") {
		t.Errorf("a node joins without a token, or is not told what helps: %v", err)
	}
	there("node", "token") // one that nobody has
	if err := join("--token-file", r.token()); err == nil || !strings.Contains(err.Error(), "has already been used") {
		t.Errorf("a node joins by the token of another: %v", err)
	}
	newToken()
	must(join("--token-file", r.token()))
	must(r.certificates(ctx, first.Address()))
	list, err := first.Members(ctx)
	if err != nil || len(list) != nodeCount+1 {
		t.Errorf("nodes %+v: %v", list, err)
	}
}

// A mount namespace of its own would keep copies of the FUSE mounts of other tests, which could then not end.
func TestNodesShareTheMountsOfTheHost_Slow(t *testing.T) {
	needMachines(t)
	network, err := netns.New(t.Context(), os.Getpid()%10000, 1)
	if err != nil {
		t.Fatal(err)
	}
	r := &run{net: network}
	t.Cleanup(func() {
		if err := r.close(); err != nil {
			t.Error(err)
		}
	})
	const namespace = "/proc/self/ns/mnt"
	want, err := os.Readlink(namespace)
	if err != nil {
		t.Fatal(err)
	}
	var node nodetest.Config
	r.place(0, &node)
	line := append(node.Command, "readlink", "-n", namespace)
	if got, err := exec.CommandContext(t.Context(), line[0], line[1:]...).CombinedOutput(); err != nil || string(got) != want {
		t.Errorf("a node runs in %s, want %s; error: %v", got, want, err)
	}
}

// newMachines has a primary and some networks, without nodes.
func newMachines(t *testing.T, nodes int) *run {
	t.Helper()
	needMachines(t)
	binary, err := nodetest.Build(t.Context(), t.TempDir())
	if err != nil {
		t.Fatal(err)
	}
	dir, err := pgtest.TempDir("", "everpage-machines-")
	if err != nil {
		t.Fatal(err)
	}
	r := &run{o: options{binary: binary, dir: dir, shape: shapes[0], shards: 8, logf: t.Logf}, branch: 1}
	t.Cleanup(func() {
		if err := r.close(); err != nil {
			t.Error(err)
		}
		if err := os.RemoveAll(dir); err != nil {
			t.Error(err)
		}
	})
	if r.net, err = netns.New(t.Context(), os.Getpid()%10000, nodes); err != nil {
		t.Fatal(err)
	}
	if r.primary, err = pgtest.Start(t.Context(), r.server("primary")); err != nil {
		t.Fatal(err)
	}
	if _, err := r.primary.Pgbench(t.Context(), "-i", "-q", "-s", "1"); err != nil {
		t.Fatal(err)
	}
	return r
}
