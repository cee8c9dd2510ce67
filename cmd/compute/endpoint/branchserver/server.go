package branchserver

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"os"
	"slices"
	"sync"
	"sync/atomic"
	"syscall"
	"time"

	"github.com/jackc/pglogrepl"
	"github.com/jackc/pgx/v5/pgconn"

	"everpage/cmd/compute/clone"
	"everpage/cmd/internal/session"
	"everpage/pageapi"
	pb "everpage/pageapi/pagepb/everpage/v1"
	"everpage/wal/pg"
	"everpage/wal/retry"
)

// Why a server stops.
var (
	errSleep    = errors.New("the branch is going to sleep")
	errClosing  = fmt.Errorf("%w, because its SQL endpoint is shutting down", errSleep)
	errRetiring = fmt.Errorf("%w, because one of its nodes is leaving; connect again", errSleep)
	errEvicted  = fmt.Errorf("%w to make room for another, because its sessions are idle", errSleep)
	errReplaced = errors.New("the branch was reset, restored, removed or revoked, has expired, or has moved to another server or other nodes")
	errExited   = errors.New("the branch's server has exited")
	errNoQuorum = errors.New("a majority of the branch's nodes does not take its WAL")
)

const (
	// quorumWait is how long a server goes on without a quorum of acceptors. Its commits wait meanwhile.
	quorumWait = 20 * time.Second
	checkEvery = 250 * time.Millisecond
	// sleepWait bounds each step of going to sleep. The cluster ends an epoch by itself whose endpoint is gone.
	sleepWait      = 10 * time.Second
	reconnectDelay = 10 * time.Millisecond
)

const controlApplication = "everpage control"

// server is one epoch of a branch.
type server struct {
	host    *Host
	client  *pageapi.Client
	granted *pb.WakeBranchResponse
	epoch   uint64
	log     *slog.Logger
	quorum  *quorum

	feedError atomic.Pointer[error] // the last one of any acceptor

	life   context.Context // ends when sessions must
	stop   context.CancelCauseFunc
	up     chan struct{} // closed when the fields below are set
	ready  chan struct{} // closed when sessions may begin
	asleep chan struct{} // closed when the epoch has ended, or was left to the cluster

	writer    *clone.Writer
	config    atomic.Pointer[pgconn.Config] // initialization may rename the superuser
	serverLog *os.File

	alteredSettings string // at the start; is set before ready
	loss            error  // why it has left no remains; is set before asleep

	asking  sync.Mutex     // guards control
	control *pgconn.PgConn // a replication connection, which is in no database's way
	safeLog atomic.Int64   // size of serverLog at the last barrier

	created          time.Time
	active           atomic.Int64 // when a session last began or received output, in nanoseconds since created
	probing          sync.Mutex
	unloggedReported atomic.Bool
	rebuilt          sync.Map // the names of databases that are known to have no marked index

	// Under Host.mu.
	users int
	used  time.Time
}

func newServer(h *Host, client *pageapi.Client, granted *pb.WakeBranchResponse) *server {
	s := &server{
		host: h, client: client, granted: granted, epoch: granted.Epoch, log: h.Log.With("branch", granted.Branch.Name), quorum: newQuorum(len(granted.Acceptors)),
		up: make(chan struct{}), ready: make(chan struct{}), asleep: make(chan struct{}), users: 1, created: time.Now(),
	}
	s.life, s.stop = context.WithCancelCause(context.Background())
	return s
}

// run is the server's whole life. It calls forget once the branch can be woken again.
func (s *server) run(forget func()) {
	defer s.client.Close()
	var helpers sync.WaitGroup
	streaming, stopStreaming := context.WithCancel(context.Background())
	for i := range s.granted.Acceptors {
		helpers.Go(func() { s.feed(streaming, i) })
	}
	helpers.Go(s.supervise)
	sleep := &pb.SleepBranchRequest{Epoch: s.epoch}
	admin, err := s.start(s.life)
	if err == nil {
		if s.granted.Branch.OpenedLsn == 0 {
			err = s.open(s.life, admin) // its errors may quote rows, so they must not reach doctor
		}
		admin.Close(s.life)
	} else if why := context.Cause(s.life); why == nil || why == errExited {
		sleep.StartFailure = pg.Text(fmt.Sprintf("SQL endpoint %s: %v", s.host.Address, err))
	}
	if err != nil {
		s.stop(err)
	} else {
		s.touch()
		close(s.ready)
		s.log.Info("the branch is awake", "lsn", pg.LSN(s.granted.BaseLsn))
	}
	<-s.life.Done()

	why := context.Cause(s.life)
	endEpoch := func() {
		stopStreaming()
		if why != errReplaced && !errors.Is(why, errNoQuorum) {
			s.endEpoch(sleep)
		}
	}
	switch {
	case !errors.Is(why, errSleep) || !isClosed(s.ready):
		endEpoch()
	case (why == errClosing || why == errRetiring) && s.mayHaveUnloggedState(context.Background()):
		s.briefly(freeSpaceWarning, s.saveFreeSpace)
		s.loss = s.leaveRemains()
		if s.loss != nil {
			s.log.Warn("could not keep the branch's unlogged rows and its settings of ALTER SYSTEM", "error", s.loss)
		}
		endEpoch()
	default:
		s.briefly(flushWarning, s.flush)
		endEpoch()
		s.briefly(freeSpaceWarning, s.saveFreeSpace) // last, so that other endpoints need not wait, and the history gets no checkpoint
	}
	forget()
	close(s.asleep)
	s.log.Info("the branch's server has stopped", "reason", why)
	if s.writer != nil {
		s.briefly("could not delete the branch's server", s.writer.Close)
	}
	s.host.freeSpace().Expire(time.Now())
	s.host.expireRemains()
	helpers.Wait()
	if s.serverLog != nil {
		s.serverLog.Close()
	}
	s.asking.Lock()
	defer s.asking.Unlock()
	if s.control != nil {
		s.control.Conn().Close()
	}
}

const (
	flushWarning     = "could not flush the branch's WAL; asynchronous commits may be lost"
	freeSpaceWarning = "could not save the branch's free space maps; its tables may grow"
)

func (s *server) endEpoch(sleep *pb.SleepBranchRequest) {
	s.briefly("could not end the branch's epoch; the cluster will", func(ctx context.Context) error {
		_, err := call(ctx, s.client, func(c pb.BranchServiceClient) (*pb.SleepBranchResponse, error) {
			return c.SleepBranch(ctx, sleep)
		})
		return err
	})
}

func isClosed(c <-chan struct{}) bool {
	select {
	case <-c:
		return true
	default:
		return false
	}
}

func (s *server) briefly(warning string, step func(context.Context) error) {
	ctx, cancel := context.WithTimeout(context.Background(), sleepWait)
	defer cancel()
	if err := step(ctx); err != nil {
		s.log.Warn(warning, "error", err)
	}
}

// start starts the server, and returns a superuser's session on it.
func (s *server) start(ctx context.Context) (_ *pgconn.PgConn, err error) {
	b := s.granted.Branch
	at := pageapi.Position{Branch: b.Number, LSN: pg.LSN(s.granted.BaseLsn)}
	freeSpace, err := s.loadFreeSpace(ctx, at)
	if err != nil {
		s.log.Warn("could not load the branch's free space maps; its tables may grow", "error", err)
	}
	remains, err := clone.ReadRemains(s.remainsDir(), at.LSN)
	if err != nil {
		return nil, err
	}
	from := clone.WriterStart{At: at, Timeline: s.granted.Timeline, FreeSpace: freeSpace, Remains: remains, Untrusted: b.Restricted}
	if s.writer, err = clone.StartWriter(ctx, s.host.Pool, s.client, from); err != nil {
		return nil, fmt.Errorf("could not start the server of branch %q: %w", b.Name, err)
	}
	config, err := s.writer.Config()
	if err != nil {
		return nil, err
	}
	s.config.Store(config)
	if s.serverLog, err = os.Open(s.writer.Log()); err != nil {
		return nil, err
	}
	if s.control, err = s.replicate(ctx, controlApplication); err != nil {
		return nil, err
	}
	close(s.up)
	conn, err := s.connect(ctx)
	if err != nil {
		return nil, err
	}
	settings, err := session.Query(ctx, conn, readAlteredSettings)
	if err != nil {
		conn.Close(ctx)
		return nil, err
	}
	s.alteredSettings = settings[0][0]
	if err := s.takeRemains(ctx, conn, remains); err != nil {
		conn.Close(ctx)
		return nil, err
	}
	// Before the minor releases of May 2025, commits do not wait until the checkpointer has read the configuration.
	const started = "SELECT FROM pg_stat_get_activity(NULL) WHERE backend_type = 'checkpointer' AND wait_event_type IN ('Activity', 'Timeout', 'IO')"
	for {
		rows, err := session.Query(ctx, conn, started)
		if err == nil && len(rows) > 0 {
			return conn, nil
		}
		if err = errors.Join(err, retry.Sleep(ctx, time.Millisecond)); err != nil {
			conn.Close(ctx)
			return nil, err
		}
	}
}

// connect opens a superuser's session, if possible in the database that clients will use.
func (s *server) connect(ctx context.Context) (*pgconn.PgConn, error) {
	return s.connectPreferring(ctx, s.granted.Branch.Database)
}

// connectPreferring opens a superuser's session in any database: clients may have dropped, renamed or closed each one.
// The session must be brief, since it delays those commands.
func (s *server) connectPreferring(ctx context.Context, database string) (conn *pgconn.PgConn, err error) {
	for _, name := range slices.Concat([]string{database, s.config.Load().Database, "postgres"}, s.writer.Databases) {
		if conn, err = s.connectTo(ctx, name); err == nil {
			break
		}
	}
	return conn, err
}

// connectTo opens a superuser's session in a database.
func (s *server) connectTo(ctx context.Context, database string) (*pgconn.PgConn, error) {
	config := s.config.Load().Copy()
	config.Database = database
	return pgconn.ConnectConfig(ctx, config)
}

func (s *server) touch() { s.active.Store(int64(time.Since(s.created))) }

func (s *server) idleFor() time.Duration {
	return time.Since(s.created) - time.Duration(s.active.Load())
}

func (s *server) replicate(ctx context.Context, application string) (*pgconn.PgConn, error) {
	config := s.config.Load().Copy()
	config.Database, config.RuntimeParams = "", map[string]string{"replication": "true", "application_name": application}
	return pgconn.ConnectConfig(ctx, config)
}

// supervise stops the server when it has exited, has lost its quorum or is idle.
func (s *server) supervise() {
	for retry.Sleep(s.life, retry.UntilTick(checkEvery)) == nil {
		if time.Since(s.quorum.lastHeard()) > quorumWait {
			why := errNoQuorum
			if last := s.feedError.Load(); last != nil {
				why = fmt.Errorf("%w: %w", why, *last)
			}
			s.stop(why)
		}
		if isClosed(s.up) {
			_, _ = s.flushed() // it stops the server if that is gone
		}
		if isClosed(s.ready) {
			s.host.sleepIfIdle(s)
		}
	}
}

// flushed is up to where the server has written its WAL.
func (s *server) flushed() (pg.LSN, error) {
	s.asking.Lock()
	defer s.asking.Unlock()
	ctx, cancel := context.WithTimeout(context.Background(), quorumWait)
	defer cancel()
	for {
		if system, err := pglogrepl.IdentifySystem(ctx, s.control); err == nil {
			return pg.LSN(system.XLogPos), nil
		}
		// A client may have terminated the connection. The server is never restarted, so a new one sees the same WAL.
		s.control.Conn().Close()
		conn, err := s.replicate(ctx, controlApplication)
		if err == nil {
			s.control = conn
		}
		if errors.Is(err, os.ErrNotExist) || errors.Is(err, syscall.ECONNREFUSED) || retry.Sleep(ctx, reconnectDelay) != nil {
			s.stop(errExited)
			return 0, errExited
		}
	}
}

// barrier waits until a quorum has all WAL that the server has written.
func (s *server) barrier(ctx context.Context) error {
	at, err := s.flushed()
	if err != nil {
		return err
	}
	return s.quorum.awaitSynced(ctx, at)
}

// awaitSafe returns once no output that was read from the server can report a commit that a quorum lacks.
//
// A backend whose wait for the quorum is canceled reports success, with a warning that its client may have turned off. But
// it logs that warning first. So any growth of the log calls for a barrier.
func (s *server) awaitSafe() error {
	info, err := s.serverLog.Stat()
	if err != nil || info.Size() == s.safeLog.Load() {
		return err
	}
	if err := s.barrier(s.life); err != nil {
		return err
	}
	s.safeLog.Store(info.Size())
	return nil
}

// flush has the server write all of its WAL, and waits until a quorum has that.
func (s *server) flush(ctx context.Context) error {
	conn, err := s.connect(ctx)
	if err != nil {
		return err
	}
	defer conn.Close(ctx)
	const commit = "SELECT pg_logical_emit_message(true, 'everpage', '') WHERE pg_current_wal_insert_lsn() > pg_current_wal_flush_lsn()"
	if err := session.Exec(ctx, conn, commit); err != nil {
		return err
	}
	return s.barrier(ctx)
}
