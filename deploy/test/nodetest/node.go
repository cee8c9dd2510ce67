// Package nodetest runs real everpage nodes, as processes, for tests, the demo and the benchmark.
package nodetest

import (
	"bytes"
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"net"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"syscall"
	"time"

	"everpage/deploy/test/pgtest"
	pb "everpage/pageapi/pagepb/everpage/v1"
	"everpage/wal/pg"
)

// Build makes the everpage binary in dir, with more build tags than the Makefile's, and returns its path. The working
// directory must be inside the module.
//
// Linking takes about ten seconds of CPU time, so make test does it once, and names the result in EVERPAGE_TEST_BINARY.
// Without tags, Build copies that.
func Build(ctx context.Context, dir string, tags ...string) (string, error) {
	binary := filepath.Join(dir, "everpage")
	if built := os.Getenv("EVERPAGE_TEST_BINARY"); built != "" && len(tags) == 0 {
		// If this process wrote the file, a concurrent fork could hold it open, and running it would fail with ETXTBSY.
		if out, err := exec.CommandContext(ctx, "cp", built, binary).CombinedOutput(); err != nil {
			return "", fmt.Errorf("copy everpage: %w\n%s", err, out)
		}
		return binary, nil
	}
	tags = append(tags, "pebblegozstd") // -tags takes the place of those in GOFLAGS, and other tags compile Pebble once more
	cmd := exec.CommandContext(ctx, "go", "build", "-pgo=off", "-ldflags=-w", "-tags", strings.Join(tags, ","), "-o", binary, "everpage/cmd/everpage")
	if out, err := cmd.CombinedOutput(); err != nil {
		return "", fmt.Errorf("build everpage: %w\n%s", err, out)
	}
	return binary, nil
}

// Config says how a node runs.
type Config struct {
	Binary string   // made by Build
	Data   string   // its data directory
	Args   []string // more arguments of serve
	Env    []string // added to the environment
	// Command, where set, is put before the binary: a wrapper such as a limit.
	Command []string
	Host    string // address to listen on; empty: 127.0.0.1
}

// Node is a node that was started, and a way to ask it. Source and WithBinary return other ways to ask the same node.
type Node struct {
	// LacksFrames makes Digest read over gRPC, as it must from releases before 0.3.
	LacksFrames bool

	*process
	source string // that commands and calls name; empty: none
	binary string // that runs commands; empty: the node's own
}

// process is what all Nodes of one data directory share.
type process struct {
	cfg     Config
	cmd     *exec.Cmd
	address string
	held    *pgtest.Port // of address, while the node is down, too; nil where it is of another network namespace
	log     logFile
	done    chan struct{}
	err     error // of the process, once done is closed
}

var listenRE = regexp.MustCompile(`msg="node is up".* listen=(\S+)`)

// readyTimeout is how long a start may take until the node counts as hung. A recovery has no bound of its own: it may
// watch the owner's heartbeat, and it waits out every fault of the object store.
func (n *Node) readyTimeout() time.Duration {
	if slices.Contains(n.cfg.Args, "--recover") {
		return 5 * time.Minute
	}
	return time.Minute
}

// Start starts a node on a free port and waits until it answers. It ends with this process.
func Start(ctx context.Context, cfg Config) (*Node, error) {
	log, err := newLogFile()
	if err != nil {
		return nil, err
	}
	n := &Node{process: &process{cfg: cfg, log: log}}
	return n, n.StartAgain(ctx)
}

// New starts a node for a test and kills it with the test; a failed test gets the end of its log.
func New(tb pgtest.TB, cfg Config) *Node {
	tb.Helper()
	pgtest.NeedsServer(tb)
	n, err := Start(tb.Context(), cfg)
	if err != nil {
		tb.Fatalf("start everpage: %v", err)
	}
	tb.Cleanup(func() {
		n.Kill9()
		if tb.Failed() {
			tb.Logf("log of the node at %s:\n%s", n.address, n.Log())
		}
	})
	return n
}

// StartAgain starts a node that was stopped or killed, on the same data directory and port.
func (n *Node) StartAgain(ctx context.Context) error {
	host := cmp.Or(n.cfg.Host, "127.0.0.1")
	free := net.JoinHostPort(host, "0")
	if n.address == "" {
		held, err := pgtest.HoldPort(host)
		switch {
		case err == nil:
			n.held, n.address = held, net.JoinHostPort(host, strconv.Itoa(held.Number))
		case !errors.Is(err, syscall.EADDRNOTAVAIL):
			return err
		}
	}
	listen := cmp.Or(n.address, free)
	args := append([]string{}, n.cfg.Command...)
	args = append(args, n.cfg.Binary, "serve", "--data", n.cfg.Data, "--listen", listen, "--http", "", "--raft", free, "--gossip", free)
	args = append(args, n.cfg.Args...)
	cmd := exec.Command(args[0], args[1:]...)
	// The servers of tests run as that account, and their standbys fetch WAL from the node.
	cmd.Env = slices.Concat([]string{"EVERPAGE_LOCAL_ROLES=postgres=reader"}, os.Environ(), n.cfg.Env)
	cmd.SysProcAttr = &syscall.SysProcAttr{Setpgid: true}
	cmd.Stderr = n.log.file
	offset, err := n.log.size()
	if err != nil {
		return err
	}
	done := make(chan struct{})
	if err := pgtest.StartChild(cmd, syscall.SIGKILL, func() {
		n.err = cmd.Wait()
		close(done)
	}); err != nil {
		return err
	}
	n.cmd, n.done = cmd, done
	if err = n.waitUntilUp(ctx, offset); err != nil {
		n.Kill9()
	}
	return err
}

// waitUntilUp reads the log from an offset until the node reports its address.
func (n *Node) waitUntilUp(ctx context.Context, offset int64) error {
	timeout := time.After(n.readyTimeout())
	for ended := false; ; {
		text, err := n.log.from(offset)
		if err != nil {
			return err
		}
		offset += int64(len(text))
		if m := listenRE.FindStringSubmatch(text); m != nil {
			n.address = m[1]
			return nil
		}
		if ended {
			return fmt.Errorf("the node ended: %v\n%s", n.err, n.Log())
		}
		select {
		case <-time.After(2 * time.Millisecond):
		case <-n.done:
			ended = true
		case <-timeout:
			return fmt.Errorf("the node was not up after %s\n%s", n.readyTimeout(), n.Log())
		case <-ctx.Done():
			return ctx.Err()
		}
	}
}

// Source returns the same node with all commands and calls about one source.
func (n *Node) Source(name string) *Node { return &Node{n.LacksFrames, n.process, name, n.binary} }

// SourceName is the name that was given to Source, or empty.
func (n *Node) SourceName() string { return n.source }

// WithBinary returns the same node with commands run by another build, such as an earlier release.
func (n *Node) WithBinary(binary string) *Node {
	return &Node{n.LacksFrames, n.process, n.source, binary}
}

// commandBinary is the program that runs commands.
func (n *Node) commandBinary() string { return cmp.Or(n.binary, n.cfg.Binary) }

// Address is where the node answers.
func (n *Node) Address() string { return n.address }

// Data is its data directory.
func (n *Node) Data() string { return n.cfg.Data }

// Pid is its process id.
func (n *Node) Pid() int { return n.cmd.Process.Pid }

// Log is the end of what it has logged until now.
func (n *Node) Log() string {
	text, err := n.log.tail()
	if err != nil {
		panic(err) // an empty log would pass the tests that look for leaked secrets
	}
	return text
}

// Done is closed when the process has ended.
func (n *Node) Done() <-chan struct{} { return n.done }

// SetArgs gives other arguments of serve to the next start.
func (n *Node) SetArgs(args ...string) { n.cfg.Args = args }

// SetBinary has the next StartAgain run another build, with an environment of its own.
func (n *Node) SetBinary(binary string, env ...string) { n.cfg.Binary, n.cfg.Env = binary, env }

// Move has the next start listen at another host, on other ports.
func (n *Node) Move(host string) {
	n.held.Release()
	n.held, n.cfg.Host, n.address = nil, host, ""
}

// Signal sends the node's process a signal.
func (n *Node) Signal(s syscall.Signal) error { return n.cmd.Process.Signal(s) }

// Kill9 ends the node as a loss of power would, and waits until it is gone.
func (n *Node) Kill9() {
	select {
	case <-n.done:
	default:
		n.cmd.Process.Kill()
		<-n.done
	}
}

// Stop asks the node to stop and waits for its end, which must be orderly.
func (n *Node) Stop() error {
	n.cmd.Process.Signal(syscall.SIGTERM)
	<-n.done
	return n.err
}

// Result is what a command printed.
type Result struct {
	Stdout, Stderr string
	Code           int
}

// Run runs an everpage command against the node.
func (n *Node) Run(ctx context.Context, args ...string) Result {
	global := []string{"--server", n.address}
	if n.source != "" {
		global = append(global, "--source", n.source)
	}
	return Run(ctx, n.commandBinary(), append(global, args...)...)
}

// Run runs a command of an everpage binary. The code is -1 if that could not be started, or was killed.
func Run(ctx context.Context, binary string, args ...string) Result {
	cmd := exec.CommandContext(ctx, binary, args...)
	var stdout, stderr bytes.Buffer
	cmd.Stdout, cmd.Stderr = &stdout, &stderr
	err := cmd.Run()
	r := Result{Stdout: stdout.String(), Stderr: stderr.String()}
	var exit *exec.ExitError
	switch {
	case errors.As(err, &exit):
		r.Code = exit.ExitCode()
	case err != nil:
		r.Code, r.Stderr = -1, err.Error()
	}
	return r
}

// Must runs a command that has to succeed and returns what it printed.
func (n *Node) Must(tb pgtest.TB, args ...string) string {
	tb.Helper()
	r := n.Run(tb.Context(), args...)
	if r.Code != 0 {
		tb.Fatalf("everpage %s: exit code %d\n%s%s", strings.Join(args, " "), r.Code, r.Stdout, r.Stderr)
	}
	return r.Stdout
}

// JSON runs a command with -o json and decodes what it printed.
func (n *Node) JSON(ctx context.Context, into any, args ...string) error {
	r := n.Run(ctx, append(args, "-o", "json")...)
	if r.Code != 0 {
		return fmt.Errorf("everpage %s: exit code %d: %s", strings.Join(args, " "), r.Code, r.Stderr)
	}
	return json.Unmarshal([]byte(r.Stdout), into)
}

// Follow is the part of status that tests look at.
type Follow struct {
	State, Message                                   string
	Primary, Received, Durable, Readable, Consistent string // LSNs
	Warnings                                         []string
}

// Status asks the node how following goes. Tests ask again and again, so this is no command: its process would take most of the time.
func (n *Node) Status(ctx context.Context) (Follow, error) {
	st, err := n.status(ctx, 10*time.Second)
	if err != nil {
		return Follow{}, err
	}
	f, lsn := st.Follow, func(at uint64) string { return pg.LSN(at).String() }
	return Follow{f.State, f.Message, lsn(f.PrimaryLsn), lsn(f.ReceivedLsn), lsn(f.DurableLsn), lsn(f.ReadableLsn), lsn(f.ConsistentLsn), f.Warnings}, nil
}

func (n *Node) status(ctx context.Context, within time.Duration) (*pb.StatusResponse, error) {
	c, err := n.Client()
	if err != nil {
		return nil, err
	}
	defer c.Close()
	ctx, cancel := context.WithTimeout(ctx, within)
	defer cancel()
	admin, _, err := c.Admin(ctx)
	if err != nil {
		return nil, err
	}
	return admin.Status(ctx, &pb.StatusRequest{})
}
