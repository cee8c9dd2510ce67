// Package branchserver runs the servers of branches for an SQL endpoint. It wakes a branch on a writer
// of package clone, sends its WAL to the acceptors, and acknowledges to the server what a quorum has synced.
package branchserver

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"maps"
	"math/rand/v2"
	"slices"
	"sync"
	"time"

	"everpage/cmd/compute/clone"
	"everpage/cmd/internal/session"
	"everpage/pageapi"
	pb "everpage/pageapi/pagepb/everpage/v1"
)

// Options configure a Host.
type Options struct {
	Address string // at which other endpoints reach this one
	Pool    *clone.Pool
	Connect func(branch string) (*pageapi.Client, error)
	Idle    time.Duration // after which a branch without sessions falls asleep, and one with idle sessions may be evicted
	Max     int           // branches that are awake at once
	Log     *slog.Logger
}

// Host runs the branches that are awake at one endpoint.
type Host struct {
	Options

	running  sync.WaitGroup
	mu       sync.Mutex
	servers  map[string]*server
	reserved int                      // places for servers that may be about to start
	waking   map[string]chan struct{} // closed when the session that asks the cluster about a branch is done
}

// Session is a place on a branch's server, or says where that is.
type Session struct {
	Branch   *pb.Branch // as of now
	Epoch    uint64
	Endpoint string // that runs the server; empty: this one, and the methods can be used
	server   *server
}

// ErrFull says that no more branches can be awake at this endpoint.
var ErrFull = errors.New("too many branches are awake")

// wakeWait bounds how long the cluster may take to name a branch's server. That may include ending an epoch.
const wakeWait = 20 * time.Second

// Wake returns a session on the server of a branch, which it starts unless another endpoint runs it. gone is an epoch whose
// endpoint does not respond; it may be 0.
func (h *Host) Wake(ctx context.Context, name string, gone uint64) (*Session, error) {
	s, err := h.find(ctx, name, gone)
	if err != nil || s.Endpoint != "" {
		return s, err
	}
	select {
	case <-s.server.ready:
		return s, nil
	case <-s.server.life.Done():
		err = context.Cause(s.server.life)
	case <-ctx.Done():
		err = context.Cause(ctx)
	}
	s.Release()
	return nil, err
}

func (h *Host) find(ctx context.Context, name string, gone uint64) (*Session, error) {
	ctx, cancel := context.WithTimeout(ctx, wakeWait)
	defer cancel()
	unlock, err := h.lock(ctx, name)
	if err != nil {
		return nil, fmt.Errorf("could not wake branch %q: the cluster has not responded to an earlier session yet: %w", name, err)
	}
	defer unlock()
	for {
		ours, err := h.use(ctx, name)
		if errors.Is(err, ErrFull) {
			if s := h.elsewhere(ctx, name); s != nil {
				return s, nil
			}
			if h.evict(ctx) {
				continue
			}
		}
		if err != nil {
			return nil, err
		}
		resp, started, err := h.ask(ctx, name, gone)
		if ours == nil {
			h.mu.Lock()
			h.reserved--
			h.mu.Unlock()
		}
		if ours != nil && err == nil && resp.Epoch == ours.epoch {
			return &Session{Branch: resp.Branch, Epoch: resp.Epoch, server: ours}, nil
		}
		if ours != nil {
			if h.release(ours); err == nil {
				ours.stop(errReplaced)
			}
		}
		switch {
		case err != nil:
			return nil, err
		case started != nil:
			return &Session{Branch: resp.Branch, Epoch: resp.Epoch, server: started}, nil
		case resp.Branch.Door != h.Address:
			return &Session{Branch: resp.Branch, Epoch: resp.Epoch, Endpoint: resp.Branch.Door}, nil
		}
		gone = resp.Epoch // of an earlier process or server at this address
	}
}

// elsewhere finds a branch that is awake at another endpoint, without waking it; nil if it finds none.
func (h *Host) elsewhere(ctx context.Context, name string) *Session {
	client, err := h.Connect(name)
	if err != nil {
		return nil
	}
	defer client.Close()
	b, err := call(ctx, client, func(c pb.BranchServiceClient) (*pb.Branch, error) { return c.GetBranch(ctx, &pb.GetBranchRequest{}) })
	if err != nil || b.Door == "" || b.Door == h.Address {
		return nil
	}
	return &Session{Branch: b, Endpoint: b.Door}
}

// ask asks the cluster for the branch's epoch, and starts a server if it is a new one.
func (h *Host) ask(ctx context.Context, name string, gone uint64) (*pb.WakeBranchResponse, *server, error) {
	req := &pb.WakeBranchRequest{Epoch: max(1, rand.Uint64()), Door: h.Address, Replace: gone}
	client, err := h.Connect(name)
	if err != nil {
		return nil, nil, err
	}
	resp, err := call(ctx, client, func(c pb.BranchServiceClient) (*pb.WakeBranchResponse, error) { return c.WakeBranch(ctx, req) })
	if err != nil || resp.Epoch != req.Epoch {
		client.Close()
		if pageapi.CodeOf(err) == pageapi.Unavailable {
			err = fmt.Errorf("could not wake branch %q: %w", name, err)
		}
		return resp, nil, err
	}
	s := newServer(h, client, resp)
	h.mu.Lock()
	defer h.mu.Unlock()
	h.servers[name] = s
	h.running.Go(func() {
		s.run(func() {
			h.mu.Lock()
			defer h.mu.Unlock()
			if h.servers[name] == s {
				delete(h.servers, name)
			}
		})
	})
	return resp, s, nil
}

// call makes a call at the first node that responds.
func call[T any](ctx context.Context, client *pageapi.Client, fn func(pb.BranchServiceClient) (T, error)) (result T, err error) {
	service, address, err := pageapi.Branches(ctx, client)
	if err != nil {
		return result, err
	}
	result, err = fn(service)
	return result, pageapi.CallError(address, err)
}

// lock lets one session at a time ask about a branch.
func (h *Host) lock(ctx context.Context, name string) (unlock func(), err error) {
	for {
		h.mu.Lock()
		if h.waking == nil {
			h.waking, h.servers = map[string]chan struct{}{}, map[string]*server{}
		}
		done, busy := h.waking[name]
		if !busy {
			done = make(chan struct{})
			h.waking[name] = done
			h.mu.Unlock()
			return func() {
				h.mu.Lock()
				defer h.mu.Unlock()
				delete(h.waking, name)
				close(done)
			}, nil
		}
		h.mu.Unlock()
		select {
		case <-done:
		case <-ctx.Done():
			return nil, context.Cause(ctx)
		}
	}
}

// use counts a session on this endpoint's server of a branch. If there is none, it reserves a place for one and returns nil.
func (h *Host) use(ctx context.Context, name string) (*server, error) {
	for {
		h.mu.Lock()
		s := h.servers[name]
		switch {
		case s != nil && s.life.Err() == nil:
			s.users++
			s.touch()
			h.mu.Unlock()
			return s, nil
		case s == nil && len(h.servers)+h.reserved < h.Max:
			h.reserved++
			h.mu.Unlock()
			return nil, nil
		case s == nil:
			for _, other := range h.servers {
				if other.life.Err() != nil { // its place is about to be free
					s = other
					break
				}
			}
			if s == nil {
				h.mu.Unlock()
				return nil, fmt.Errorf("%w: all %d at this endpoint have an open transaction, a session that was active in the last %s, "+
					"unlogged rows or settings of ALTER SYSTEM (--max-branches, --branch-idle)", ErrFull, h.Max, h.Idle)
			}
		}
		h.mu.Unlock()
		select {
		case <-s.asleep:
		case <-ctx.Done():
			return nil, fmt.Errorf("could not wake branch %q: a server is still shutting down: %w", name, context.Cause(ctx))
		}
	}
}

func (h *Host) release(s *server) {
	h.mu.Lock()
	defer h.mu.Unlock()
	s.users, s.used = s.users-1, time.Now()
}

// Close puts all branches to sleep, and reports those that have lost something. No call of Wake may be under way or follow.
func (h *Host) Close() error {
	h.mu.Lock()
	servers := slices.Collect(maps.Values(h.servers))
	for _, s := range servers {
		s.stop(errClosing)
	}
	h.mu.Unlock()
	h.running.Wait()
	var errs []error
	for _, s := range servers {
		if s.loss != nil { // it is not wrapped, so that it cannot pass for a cancellation
			errs = append(errs, fmt.Errorf("branch %q has lost its unlogged rows and its settings of ALTER SYSTEM: %v", s.granted.Branch.Name, s.loss))
		}
	}
	return errors.Join(errs...)
}

// Socket is the path of the server's Unix socket, which trusts whoever reaches it.
func (s *Session) Socket() string { return s.server.writer.Socket() }

// Life ends when the server does, with the reason as its cause.
func (s *Session) Life() context.Context { return s.server.life }

// Lost says that the server does not accept connections.
func (s *Session) Lost() { s.server.stop(errExited) }

// AwaitSafe must succeed before output of the server is passed on to a client.
func (s *Session) AwaitSafe() error {
	s.server.touch()
	defer s.server.touch()
	return s.server.awaitSafe()
}

// ReportUnlogged returns true to its first caller if the branch has slept and has unlogged relations.
func (s *Session) ReportUnlogged() bool {
	return s.server.granted.Branch.OpenedLsn != 0 && s.server.writer.HasEmptyUnlogged && !s.server.unloggedReported.Swap(true)
}

// Privileges reports whether the branch's login has CREATEDB, and whether it can SET ROLE to a role that is not a
// superuser. It connects to the client's database if possible, since another one may be locked.
func (s *Session) Privileges(ctx context.Context, role, database string) (createDB, setRole bool, err error) {
	conn, err := s.server.connectPreferring(ctx, database)
	if err != nil {
		_, _ = s.server.flushed() // it stops the server if that is gone
		return false, false, err
	}
	defer conn.Close(ctx)
	privilege := "SET"
	if s.server.writer.Major < 16 {
		privilege = "MEMBER"
	}
	rows, err := session.Query(ctx, conn, `SELECT l.rolcreatedb,
		EXISTS (SELECT FROM pg_authid r WHERE r.rolname = $2 AND NOT r.rolsuper AND pg_has_role(l.oid, r.oid, $3))
		FROM pg_authid l WHERE l.rolname = $1`, s.Branch.Login, role, privilege)
	if err != nil || len(rows) == 0 {
		return false, false, err
	}
	return rows[0][0] == "t", rows[0][1] == "t", nil
}

// Release ends the session.
func (s *Session) Release() { s.server.host.release(s.server) }
