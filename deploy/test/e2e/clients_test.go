package e2e

import (
	"bufio"
	"context"
	"encoding/json"
	"fmt"
	"io"
	"net/http"
	"os"
	"os/exec"
	"os/signal"
	"strconv"
	"strings"
	"sync"
	"syscall"
	"testing"
	"time"

	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/credentials/insecure"
	"google.golang.org/grpc/status"

	"everpage/cluster/command"
	"everpage/cluster/link"
	"everpage/deploy/test/nodetest"
	"everpage/deploy/test/pgtest"
	"everpage/pageapi"
	pb "everpage/pageapi/pagepb/everpage/v1"
	"everpage/wal/pg"
)

// connect makes a connection of its own to a node.
func connect(t *testing.T, address string, o ...grpc.DialOption) *grpc.ClientConn {
	t.Helper()
	conn, err := grpc.NewClient("passthrough:///"+address, append(o, grpc.WithTransportCredentials(insecure.NewCredentials()), grpc.WithContextDialer(link.DialLocal))...)
	noError(t, err)
	t.Cleanup(func() { conn.Close() })
	return conn
}

// What is proposed may be anything. The node says no, lives on, and starts again on its log.
func TestCommandsThatMakeNoSense(t *testing.T) {
	t.Parallel()
	n := newNode(t)
	node := pb.NewNodeServiceClient(connect(t, n.Address()))
	propose := func(entry []byte) (string, error) {
		resp, err := node.Propose(t.Context(), &pb.ProposeRequest{Command: entry})
		return resp.GetRefused(), err
	}
	state, err := node.State(t.Context(), &pb.StateRequest{})
	noError(t, err)
	for _, c := range []struct {
		command.Command
		refused string
	}{
		{&command.Attach{Conninfo: "host=127.0.0.1 port=" + pgtest.ClosedPort(), SystemIdentifier: 5, Major: 15, WALSegmentSize: 1 << 24, Importer: state.Progress.Id}, ""},
		{&command.SetBranch{Timeline: 2, History: []byte("nonsense"), Start: 10, Imported: true, Importer: state.Progress.Id, Main: true}, "history of timeline 2"},
		{&command.SetBranch{Timeline: 1, Start: 10, Imported: true, Importer: state.Progress.Id, Main: true}, ""},
		{&command.ForkBranch{Parent: 1, Fork: 100, Timeline: 2, History: []byte("nonsense")}, "history of timeline 2"},
		{&command.Detach{Slots: []string{strings.Repeat("x", command.MaxBytes)}}, "allowed"},
	} {
		entry, err := command.Encode(c.Command)
		noError(t, err)
		if refused, err := propose(entry); !strings.Contains(refused, c.refused) || (refused == "") != (c.refused == "") || err != nil {
			t.Errorf("%s: refused %q, %v, want %q", command.Name(c.Command), refused, err, c.refused)
		}
	}
	for _, entry := range [][]byte{nil, {1}, []byte("nonsense"), {1, 200, 1, 1}} {
		if refused, err := propose(entry); err == nil && refused == "" {
			t.Errorf("entry %q was taken", entry)
		}
	}
	n.Must(t, "status")
	n.Kill9()
	noError(t, n.StartAgain(t.Context()))
	n.Must(t, "status")
}

// clientsEnv has this program be bad clients instead of testing.
const clientsEnv = "EVERPAGE_BAD_CLIENTS"

// badClients are clients of one process, which say "ready" once the node has begun to answer them, and then stand still.
type badClients struct {
	Address string
	Rel     pg.RelFork
	Conns   int
	Unread  int  // answers of 256 pages on each connection that nobody reads
	Idle    int  // streams on each that ask for nothing
	Reading bool // they go on asking and reading, until SIGTERM has them end as clients should
}

func (b *badClients) run() error {
	ctx := context.Background()
	end, stop := signal.NotifyContext(ctx, syscall.SIGTERM)
	defer stop()
	var wg, reading sync.WaitGroup
	errs := make(chan error, b.Conns)
	for range b.Conns {
		wg.Go(func() {
			conn, err := grpc.NewClient("passthrough:///"+b.Address, grpc.WithTransportCredentials(insecure.NewCredentials()), grpc.WithContextDialer(link.DialLocal),
				grpc.WithDefaultCallOptions(grpc.MaxCallRecvMsgSize(16<<20)))
			if err == nil {
				err = b.use(ctx, pb.NewPageServiceClient(conn))
			}
			if err == nil && b.Reading {
				err = b.read(end, &reading, conn)
			}
			if err != nil {
				errs <- err
			}
		})
	}
	wg.Wait()
	select {
	case err := <-errs:
		return err
	default:
	}
	fmt.Println("ready")
	if b.Reading {
		reading.Wait()
		return nil
	}
	_, err := io.Copy(io.Discard, os.Stdin)
	return err
}

func (b *badClients) use(ctx context.Context, c pb.PageServiceClient) error {
	for range b.Idle {
		if _, err := c.GetPages(ctx); err != nil {
			return err
		}
	}
	for i := range b.Unread {
		s, err := c.GetPages(ctx)
		if err != nil {
			return err
		}
		if err := s.Send(&pb.GetPagesRequest{Rel: pageapi.RelToWire(b.Rel), Blocks: make([]uint32, pageapi.MaxBatch)}); err != nil {
			return err
		}
		if i == 0 {
			if _, err := s.Header(); err != nil {
				return err
			}
		}
	}
	return nil
}

// read reads the same pages again and again until end, and returns once the first answer is here.
func (b *badClients) read(end context.Context, reading *sync.WaitGroup, conn *grpc.ClientConn) error {
	s, err := pb.NewPageServiceClient(conn).GetPages(context.Background())
	if err != nil {
		return err
	}
	once := func() error {
		if err := s.Send(&pb.GetPagesRequest{Rel: pageapi.RelToWire(b.Rel), Blocks: make([]uint32, pageapi.MaxBatch)}); err != nil {
			return err
		}
		_, err := s.Recv()
		return err
	}
	err = once()
	reading.Go(func() {
		defer conn.Close()
		for err := err; err == nil && end.Err() == nil; {
			err = once()
		}
	})
	return err
}

// start starts the process, which ends with the test at the latest.
func (b badClients) start(t *testing.T) *exec.Cmd {
	t.Helper()
	text, err := json.Marshal(b)
	noError(t, err)
	cmd := exec.Command(os.Args[0])
	cmd.Env = append(os.Environ(), clientsEnv+"="+string(text))
	cmd.Stderr = os.Stderr
	if _, err := cmd.StdinPipe(); err != nil {
		t.Fatal(err)
	}
	out, err := cmd.StdoutPipe()
	noError(t, err)
	ended := make(chan struct{})
	t.Cleanup(func() { close(ended) })
	noError(t, pgtest.StartChild(cmd, syscall.SIGKILL, func() { <-ended }))
	t.Cleanup(func() { cmd.Process.Kill(); cmd.Wait() })
	if line, err := bufio.NewReader(out).ReadString('\n'); line != "ready\n" {
		t.Fatalf("bad clients: %q, %v", line, err)
	}
	return cmd
}

// metrics are those of a node about its clients.
func metrics(t *testing.T, address string) map[string]float64 {
	t.Helper()
	resp, err := http.Get("http://" + address + "/metrics")
	noError(t, err)
	defer resp.Body.Close()
	m := map[string]float64{}
	for lines := bufio.NewScanner(resp.Body); lines.Scan(); {
		if name, value, ok := strings.Cut(lines.Text(), " "); ok && strings.HasPrefix(name, "everpage_client_") {
			m[strings.TrimPrefix(name, "everpage_client_")], _ = strconv.ParseFloat(value, 64)
		}
	}
	return m
}

// peakMemory is the most that a process had in memory, in MiB.
func peakMemory(t *testing.T, pid int) int {
	t.Helper()
	_, rest, _ := strings.Cut(textOfFile(t, fmt.Sprintf("/proc/%d/status", pid)), "VmHWM:")
	kb, err := strconv.Atoi(strings.Fields(rest)[0])
	noError(t, err)
	return kb >> 10
}

// clientsNode is a node that follows a server with a small table, and where it has metrics.
func clientsNode(t *testing.T) (n *nodetest.Node, http string, rel pg.RelFork) {
	t.Helper()
	s := newPrimary(t)
	s.MustSQL(t, "postgres", "create table t as select generate_series(1, 1000) i")
	http = fmt.Sprint("127.0.0.1:", freePort(t))
	n = newNode(t, "--http", http)
	attach(t, n, s)
	caughtUp(t, n, s)
	return n, http, forkOf(t, s, "t")
}

// forkOf is the main fork of a table.
func forkOf(t *testing.T, s *pgtest.Server, table string) pg.RelFork {
	t.Helper()
	path := strings.Split(s.MustSQL(t, "postgres", "select pg_relation_filepath('"+table+"')")[0][0], "/")
	db, _ := strconv.ParseUint(path[1], 10, 32)
	number, _ := strconv.ParseUint(path[2], 10, 32)
	return pg.RelFork{Spc: pg.DefaultTablespace, DB: pg.Oid(db), Rel: pg.Oid(number)}
}

// reads has another client read batches of pages, and returns how long that took.
func reads(t *testing.T, n *nodetest.Node, rel pg.RelFork, times int) time.Duration {
	t.Helper()
	c, err := pageapi.NewClient([]string{n.Address()})
	noError(t, err)
	defer c.Close()
	began := time.Now()
	for range times {
		if _, err := c.Pages(t.Context(), pageapi.Position{}, rel, make([]pg.BlockNumber, pageapi.MaxBatch),
			make([]byte, pageapi.MaxBatch*pg.BlockSize)); err != nil {
			t.Fatalf("another client's read: %v", err)
		}
	}
	return time.Since(began)
}

// Clients that die, stand still or want too much cost the others nothing, and the node no more memory than it may have.
func TestBadClients_Slow(t *testing.T) {
	t.Parallel()
	n, http, rel := clientsNode(t)
	allFree := func(conns float64) {
		t.Helper()
		eventually(t, "what clients had is free", func() (bool, string) {
			m := metrics(t, http)
			return m["bytes"] == 0 && m["streams"] == 0 && m["connections"] <= conns, fmt.Sprint(m)
		})
	}
	// Dead with unread answers: these were enough for no read to be answered any more.
	for range 2 {
		dead := badClients{Address: n.Address(), Rel: rel, Conns: 20, Unread: 1}.start(t)
		dead.Process.Kill()
	}
	reads(t, n, rel, 5)
	allFree(0)

	// Alive, and silent on all that a node allows.
	idle := badClients{Address: n.Address(), Conns: 5, Idle: 900}.start(t)
	greedy := badClients{Address: n.Address(), Rel: rel, Conns: 2, Unread: 40}.start(t)
	t.Logf("beside those who don't read 5 reads take %s: %v", reads(t, n, rel, 5), metrics(t, http))

	// Too much at once.
	conn := connect(t, n.Address(), grpc.WithDefaultCallOptions(grpc.MaxCallSendMsgSize(64<<20)))
	pages, node := pb.NewPageServiceClient(conn), pb.NewNodeServiceClient(conn)
	var wg sync.WaitGroup
	blocks := make([]uint32, 4<<20)
	for range 20 {
		wg.Go(func() {
			s, err := pages.GetPages(t.Context())
			if err == nil {
				_ = s.Send(&pb.GetPagesRequest{Rel: pageapi.RelToWire(rel), Blocks: blocks}) // Recv tells
				_, err = s.Recv()
			}
			if status.Code(err) != codes.ResourceExhausted {
				t.Errorf("a request with four million blocks: %v", err)
			}
		})
	}
	wg.Wait()
	state, err := node.State(t.Context(), &pb.StateRequest{})
	noError(t, err)
	branch := state.Progress.Branches[0]
	for range 300 {
		if _, err := node.FetchWAL(t.Context(), &pb.FetchWALRequest{Branch: branch.Branch, Timeline: 1,
			From: branch.Stored &^ (1<<24 - 1), Follow: true}); err != nil {
			t.Fatal(err)
		}
		if _, err := node.FetchLayer(t.Context(), &pb.FetchLayerRequest{Branch: branch.Branch, Shard: 1}); err != nil {
			t.Fatal(err)
		}
	}
	t.Logf("beside 600 who fetch and don't read 5 reads take %s: %v", reads(t, n, rel, 5), metrics(t, http))
	if peak := peakMemory(t, n.Pid()); peak > 512 {
		t.Errorf("the node had %d MiB in memory", peak)
	} else {
		t.Logf("the node had %d MiB in memory at most", peak)
	}
	conn.Close()
	greedy.Process.Kill()
	idle.Process.Kill()
	allFree(0)
}
