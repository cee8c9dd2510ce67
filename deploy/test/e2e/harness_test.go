// Package e2e tests whole nodes, as processes, beside real PostgreSQL servers.
package e2e

import (
	"context"
	"encoding/json"
	"errors"
	"flag"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"runtime"
	"strconv"
	"strings"
	"sync"
	"testing"
	"time"

	"everpage/chunk/verify"
	"everpage/deploy/test/nodetest"
	"everpage/deploy/test/pgtest"
	"everpage/pageapi"
	"everpage/wal/pg"
)

// everpage is the binary that all tests here run.
var everpage string

func TestMain(m *testing.M) { os.Exit(run(m)) }

func run(m *testing.M) int {
	if text := os.Getenv(clientsEnv); text != "" {
		var b badClients
		if err := errors.Join(json.Unmarshal([]byte(text), &b), b.run()); err != nil {
			fmt.Fprintln(os.Stderr, "bad clients:", err)
			return 1
		}
		return 0
	}
	if hour := os.Getenv(hourEnv); hour != "" {
		if err := serveHours(hour, os.Args[3:]); err != nil { // after this binary, everpage and serve
			fmt.Fprintln(os.Stderr, "node:", err)
			return 1
		}
		return 0
	}
	flag.Parse()
	if testing.Short() {
		fmt.Println("all tests here need servers, which -short leaves out")
		return 0
	}
	// Tests wait for servers and nodes more than they compute.
	if p := flag.Lookup("test.parallel"); p.Value.String() == p.DefValue {
		if err := p.Value.Set(strconv.Itoa(2 * runtime.GOMAXPROCS(0))); err != nil {
			fmt.Fprintln(os.Stderr, err)
			return 1
		}
	}
	dir, err := os.MkdirTemp("", "everpage-e2e-")
	if err != nil {
		fmt.Fprintln(os.Stderr, err)
		return 1
	}
	defer os.RemoveAll(dir)
	if err := os.Chmod(dir, 0o755); err != nil { // servers run the binary, too
		fmt.Fprintln(os.Stderr, err)
		return 1
	}
	// Most tests have killed the object store's owner themselves, and need not watch its heartbeat. Those that are about
	// ownership pass --recover-force=false.
	if err := os.Setenv("EVERPAGE_RECOVER_FORCE", "true"); err != nil {
		fmt.Fprintln(os.Stderr, err)
		return 1
	}
	races := filepath.Join(dir, "races")
	if *raceNode {
		if err := detectRaces(races); err != nil {
			fmt.Fprintln(os.Stderr, err)
			return 1
		}
	}
	if everpage, err = nodetest.Build(context.Background(), dir); err != nil {
		fmt.Fprintln(os.Stderr, err)
		return 1
	}
	code := m.Run()
	if err := reportedRaces(races); err != nil {
		fmt.Fprintln(os.Stderr, err)
		return 1
	}
	return code
}

// patience bounds whatever a test waits for: it is only reached when something is wrong.
var patience = 90 * time.Second

// newNode starts a node on an empty data directory, with chunks of 16 blocks, so that small relations cross chunks and shards. It is killed with the test.
func newNode(t *testing.T, args ...string) *nodetest.Node {
	t.Helper()
	var env []string
	if _, ok := shortTimers.Load(t); ok {
		env = []string{"EVERPAGE_TEST_SPEEDUP=5"}
	}
	return nodetest.New(t, nodetest.Config{Binary: everpage, Data: filepath.Join(t.TempDir(), "node"), Env: env,
		Args: append([]string{"--segment-blocks", "16"}, args...)})
}

// shortTimers is the set of tests that have called shortenTimers.
var shortTimers sync.Map

// shortenTimers speeds up the background duties of the nodes that a test starts with newNode. It is not for tests that
// rely on a grace period, or on unflushed data.
func shortenTimers(t *testing.T) { shortTimers.Store(t, true) }

// newPrimary starts a server that may be followed.
func newPrimary(t *testing.T, settings ...map[string]string) *pgtest.Server {
	t.Helper()
	return pgtest.New(t, pgtest.Config{Settings: primarySettings(settings...)})
}

func primarySettings(settings ...map[string]string) map[string]string {
	base := map[string]string{
		"wal_level": "replica", "max_wal_senders": "10", "max_replication_slots": "10", "max_prepared_transactions": "20",
		"max_wal_size": "256MB", "shared_buffers": "16MB", "track_commit_timestamp": "on",
	}
	return pgtest.Merge(append([]map[string]string{base}, settings...)...)
}

// binOf returns the directory of a major's programs.
func binOf(t *testing.T, major int) string {
	t.Helper()
	bin, err := pgtest.Fetch(t.Context(), major)
	noError(t, err)
	return bin
}

// stockProgram returns the path of a program of the default major.
func stockProgram(t *testing.T, name string) string {
	t.Helper()
	return filepath.Join(binOf(t, pgtest.DefaultMajor), name)
}

// openServer starts a server on an existing data directory, and ends it with the test.
func openServer(t *testing.T, dir string, config pgtest.Config) *pgtest.Server {
	t.Helper()
	s, err := pgtest.Open(t.Context(), dir, config)
	noError(t, err)
	pgtest.CloseWith(t, s)
	return s
}

// newStandby starts a standby of a server, and ends it with the test.
func newStandby(t *testing.T, of *pgtest.Server, name string, config pgtest.Config) *pgtest.Server {
	t.Helper()
	standby, err := of.Standby(t.Context(), name, config)
	noError(t, err)
	pgtest.CloseWith(t, standby)
	return standby
}

// newKeyFile has a binary make a file with a key for the object store, and returns its path.
func newKeyFile(t *testing.T, binary string) string {
	t.Helper()
	path := filepath.Join(t.TempDir(), "keys")
	if out, err := exec.CommandContext(t.Context(), binary, "store", "new-key", path).CombinedOutput(); err != nil {
		t.Fatalf("store new-key: %v: %s", err, out)
	}
	return path
}

// attach follows a server and returns when every LSN from here on can be read.
func attach(t *testing.T, n *nodetest.Node, s *pgtest.Server) {
	t.Helper()
	n.Must(t, "attach", s.URI("postgres"), "--wait", "--quiet")
}

// eventually waits until ok returns true. Its text says how things stand, for the error.
func eventually(t *testing.T, what string, ok func() (done bool, state string)) {
	t.Helper()
	var state string
	var done bool
	// Many conditions start a process, so a long wait backs off.
	for end, pause := time.Now().Add(patience), 20*time.Millisecond; ; pause = min(pause*9/8, 200*time.Millisecond) {
		if done, state = ok(); done {
			return
		}
		if time.Now().After(end) {
			t.Fatalf("%s: not within %s; %s", what, patience, state)
		}
		select {
		case <-t.Context().Done():
			t.Fatal(t.Context().Err())
		case <-time.After(pause):
		}
	}
}

// succeeds returns a condition for eventually: a command exits with 0.
func succeeds(t *testing.T, n *nodetest.Node, args ...string) func() (bool, string) {
	return func() (bool, string) {
		r := n.Run(t.Context(), args...)
		return r.Code == 0, r.Stdout + r.Stderr
	}
}

// waitFollow waits until status shows what ok looks for.
func waitFollow(t *testing.T, n *nodetest.Node, what string, ok func(nodetest.Follow) bool) nodetest.Follow {
	t.Helper()
	var f nodetest.Follow
	eventually(t, what, func() (bool, string) {
		var err error
		f, err = n.Status(t.Context())
		return err == nil && ok(f), fmt.Sprintf("status: %+v, error: %v", f, err)
	})
	return f
}

// waitState waits until following is in a state and its message holds a text.
func waitState(t *testing.T, n *nodetest.Node, state, text string) nodetest.Follow {
	t.Helper()
	return waitFollow(t, n, fmt.Sprintf("state %q with %q in its message", state, text), func(f nodetest.Follow) bool {
		return f.State == state && strings.Contains(f.Message, text)
	})
}

// caughtUp waits until the node can answer at the end of the server's WAL, and returns that LSN.
func caughtUp(t *testing.T, n *nodetest.Node, s *pgtest.Server) pg.LSN {
	t.Helper()
	at := position(t, s)
	waitReadable(t, n, at)
	return at
}

// position returns the end of a server's WAL.
func position(t *testing.T, s *pgtest.Server) pg.LSN {
	t.Helper()
	text, err := s.CurrentLSN(t.Context())
	noError(t, err)
	return parseLSN(t, text)
}

// waitReadable waits until an LSN can be read.
func waitReadable(t *testing.T, n *nodetest.Node, at pg.LSN) {
	t.Helper()
	waitFollow(t, n, fmt.Sprintf("%s readable", at), func(f nodetest.Follow) bool {
		readable, err := pg.ParseLSN(f.Readable)
		return err == nil && f.Consistent != "0/0" && readable >= at
	})
}

func parseLSN(t *testing.T, text string) pg.LSN {
	t.Helper()
	at, err := pg.ParseLSN(text)
	noError(t, err)
	return at
}

// newClient connects to a node for as long as the test runs.
func newClient(t *testing.T, n *nodetest.Node) *pageapi.Client {
	t.Helper()
	c, err := pageapi.NewClient([]string{n.Address()})
	noError(t, err)
	c.UseSource(n.SourceName())
	t.Cleanup(func() { c.Close() })
	return c
}

// compareStopped stops the server cleanly and compares every block of every relation fork, every SLRU segment and the rest with what the node serves.
func compareStopped(t *testing.T, n *nodetest.Node, s *pgtest.Server) *verify.Report {
	t.Helper()
	caughtUp(t, n, s)
	waitState(t, n, "streaming", "") // the server's last record comes by stream only
	noError(t, s.Stop(t.Context(), pgtest.Fast))
	ctx, cancel := context.WithTimeout(t.Context(), patience)
	defer cancel()
	r, err := n.CompareStopped(ctx, s.DataDir())
	noError(t, err)
	if !r.OK() || r.Final.Pages == 0 || r.Final.Objects == 0 {
		t.Errorf("the stopped primary differs: %d mismatches, %d damaged pages, %d pages and %d objects compared", r.Mismatches, r.Damaged, r.Final.Pages, r.Final.Objects)
		for _, m := range r.Found {
			t.Errorf("%+v", m)
		}
		return r
	}
	t.Logf("compared with the stopped primary at %s: %d pages, %d identical, %d objects, tolerated %v", r.End, r.Final.Pages, r.Final.Identical, r.Final.Objects, r.Final.Tolerated)
	return r
}

// refused runs a command that has to fail with an exit code and all of the texts in its message.
func refused(t *testing.T, n *nodetest.Node, code int, texts []string, args ...string) {
	t.Helper()
	r := n.Run(t.Context(), args...)
	if r.Code != code {
		t.Errorf("everpage %s: exit code %d, want %d\n%s%s", strings.Join(args, " "), r.Code, code, r.Stdout, r.Stderr)
	}
	for _, text := range texts {
		if !strings.Contains(r.Stderr, text) {
			t.Errorf("everpage %s: the message lacks %q:\n%s", strings.Join(args, " "), text, r.Stderr)
		}
	}
}

// noError ends the test at an error.
func noError(t *testing.T, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}

func textOfFile(t *testing.T, path string) string {
	t.Helper()
	content, err := os.ReadFile(path)
	noError(t, err)
	return string(content)
}

// inBackground runs work until the result is called, or the test ends.
func inBackground(t *testing.T, work func(context.Context)) (stop func()) {
	ctx, cancel := context.WithCancel(t.Context())
	var running sync.WaitGroup
	running.Go(func() { work(ctx) })
	stop = func() {
		cancel()
		running.Wait()
	}
	t.Cleanup(stop)
	return stop
}
