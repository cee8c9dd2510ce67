//go:build long

package e2e

import (
	"flag"
	"fmt"
	"io"
	"maps"
	"net"
	"slices"
	"strings"
	"sync/atomic"
	"syscall"
	"testing"

	"everpage/deploy/test/nodetest"
	"everpage/deploy/test/pgtest"
	"everpage/deploy/test/randtest"
)

var primarySteps = flag.Int("primary-steps", 100, "random steps of TestPrimaryCommitsAtRandom")

// Nodes are named as synchronous standbys, join, are drained and removed, which moves a source between them. Each
// command is refused, or the commits of both primaries go on.
func TestPrimaryCommitsAtRandom(t *testing.T) {
	r, args := randtest.New(t), []string{"--shards", "2", "--direct", "1", "--store", "file://" + t.TempDir(), "--backup-every", "3s"}
	home := newNode(t, append(args, "--node", "m")...) // is never removed
	nodes := map[string]*nodetest.Node{"m": home}
	sources, primaries := []string{"default", "shop"}, []*pgtest.Server{newPrimary(t), newPrimary(t)}
	attachUnprivileged(t, home, primaries[0])
	attach(t, home.Source("shop"), primaries[1])
	try := func(args ...string) bool {
		res := home.Run(t.Context(), args...)
		t.Logf("%s: exit code %d %s", args, res.Code, strings.TrimSpace(res.Stderr))
		if res.Code > 1 {
			t.Fatal("the command was neither carried out nor refused")
		}
		return res.Code == 0
	}
	for step := range *primarySteps {
		names := slices.Sorted(maps.Keys(nodes))
		r.Shuffle(len(names), func(i, j int) { names[i], names[j] = names[j], names[i] })
		name, source := names[0], r.IntN(2)
		switch choice := r.IntN(10); {
		case len(nodes) < 2 || (choice < 2 && len(nodes) < 4):
			name = fmt.Sprintf("%c%d", 'a'+r.IntN(26), step)
			t.Log(name, "joins")
			nodes[name] = newNode(t, append(args, "--node", name, "--join", home.Address())...)
		case choice < 5:
			listed := names[:1+r.IntN(len(names))]
			wanted := 1 + r.IntN(len(listed))
			list := []string{strings.Join(listed, ", "), `absent, "` + strings.ToUpper(strings.Join(listed, `", "`)) + `"`, "*"}[r.IntN(3)]
			if list == "*" { // a drained node is given no new source unless it is named
				for _, name := range listed {
					home.Must(t, "node", "drain", name, "--undo")
				}
			}
			setting := fmt.Sprintf("%s %d (%s)", []string{"ANY", "first", ""}[r.IntN(3)], wanted, list)
			t.Logf("%s waits for %s", sources[source], setting)
			setSynchronous(t, primaries[source], setting)
			refused(t, home.Source(sources[source]), 1, []string{"synchronous_standby_names"}, "detach")
		case choice < 7:
			try("node", "drain", name)
		case choice < 9 && name != "m":
			if try("node", "remove", name) {
				eventually(t, "another node leads", func() (bool, string) {
					list, err := home.Members(t.Context())
					return slices.ContainsFunc(list, func(m nodetest.Member) bool { return m.Leader }), fmt.Sprint(list, err)
				})
				_ = nodes[name].Stop() // it may have exited by itself
				delete(nodes, name)
			}
		default:
			try("node", "drain", name, "--undo")
			try("cluster", "set", "replicas", fmt.Sprint(1+r.IntN(2)))
		}
		for _, s := range primaries {
			s.MustSQL(t, "postgres", "select pg_sleep(1)") // the nodes act on a change once a second
			commitSynchronously(t, s)
		}
	}

	down := r.IntN(2)
	for i, s := range primaries {
		setSynchronous(t, s, "")
		if i != down {
			home.Source(sources[i]).Must(t, "detach")
			want(t, s.URI("postgres"), slotNames, "")
			continue
		}
		noError(t, s.Stop(t.Context(), pgtest.Fast))
		out := home.Source(sources[i]).Must(t, "detach")
		noError(t, s.StartAgain(t.Context()))
		for _, text := range append(strings.Fields(s.MustSQL(t, "postgres", slotNames)[0][0]), fmt.Sprint(s.Port())) {
			if !strings.Contains(out, text) {
				t.Errorf("detach does not name %s:\n%s", text, out)
			}
		}
		waitValue(t, s, slotNames, "")
	}
}

// doctor names commits that hang and the slots of a removed source, and falls silent after each repair.
func TestPrimaryFaultsAreDiagnosed(t *testing.T) {
	t.Parallel()
	args := []string{"--shards", "2", "--slot-grace", "10m", "--store", "file://" + t.TempDir()}
	s, gone, n := newPrimary(t, map[string]string{"wal_sender_timeout": "0"}), newPrimary(t), newNode(t, args...)
	attachUnprivileged(t, n, s)
	attach(t, n.Source("gone"), gone)
	noError(t, gone.Stop(t.Context(), pgtest.Fast))
	n.Must(t, "source", "rm", "gone", "--yes")
	setSynchronous(t, s, "node2")
	diagnosed(t, n, "primary", "commits on the primary are waiting")
	f := diagnosed(t, n, "slots", "no longer needed")
	_, cure, _ := strings.Cut(f.Cure, "run: everpage ")
	n.Must(t, strings.Fields(strings.ReplaceAll(cure, "'", ""))...)
	second := newNode(t, append(args, "--node", "node2", "--join", n.Address())...)
	n.Must(t, "backup", "now")
	n.Must(t, "verify")
	healthy(t, n, "once the standby streams and the server is forgotten")

	// A paused standby stays connected, and the cluster has no leader.
	noError(t, second.Signal(syscall.SIGSTOP))
	defer second.Signal(syscall.SIGCONT)
	s.MustSQL(t, "postgres", "set synchronous_commit = local", "select lo_create(0)")
	if f := diagnosed(t, n, "primary", "commits on the primary are waiting"); !strings.Contains(f.Cause, "acknowledged by node2") {
		t.Errorf("%+v", f)
	}
	noError(t, second.Signal(syscall.SIGCONT))
	healthy(t, n, "once the standby goes on")
}

// Behind a proxy the old primary cannot be reached. Its slots are reported, and those of the new one are left alone.
func TestPrimaryFaultsBehindProxy(t *testing.T) {
	t.Parallel()
	p, n := newPair(t, 15, nil), newNode(t, "--slot-grace", "2s")
	var backend atomic.Pointer[pgtest.Server]
	backend.Store(p.primary)
	l, err := net.Listen("tcp", "127.0.0.1:0")
	noError(t, err)
	defer l.Close()
	go func() {
		relay := func(to, from net.Conn) { _, _ = io.Copy(to, from); to.Close() }
		for client, err := l.Accept(); err == nil; client, err = l.Accept() {
			if server, err := net.Dial("tcp", fmt.Sprint("127.0.0.1:", backend.Load().Port())); err != nil {
				client.Close()
			} else {
				go relay(client, server)
				go relay(server, client)
			}
		}
	}()
	n.Must(t, "attach", "postgres://postgres@"+l.Addr().String()+"/postgres", "--source", "shop", "--wait", "--quiet")
	caughtUp(t, n, p.primary)
	noError(t, p.primary.Stop(t.Context(), pgtest.Fast))
	p.promote()
	backend.Store(p.primary)
	if f := diagnosed(t, n, "slots", "no longer needed"); !strings.Contains(f.Cause, fmt.Sprint("port ", p.standby.Port())) {
		t.Errorf("the old primary is not named: %+v", f)
	}
	want(t, p.primary.URI("postgres"), slotNames, "everpage_main_shop_node1")
	n.Must(t, "source", "rm", "shop", "--yes")
	want(t, p.primary.URI("postgres"), slotNames, "")
	attach(t, n.Source("other"), p.primary)
	diagnosed(t, n, "slots", "of source shop") // although the default source is not in use
	n.Must(t, "cluster", "forget-server", l.Addr().String())
}
