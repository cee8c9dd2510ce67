// Package raft runs the cluster's log: hashicorp's Raft over TCP, with its log in bbolt and its state machine in
// package fsm.
package raft

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"log/slog"
	"net"
	"os"
	"path/filepath"
	"sync"
	"time"

	"github.com/hashicorp/raft"
	raftboltdb "github.com/hashicorp/raft-boltdb/v2"

	"everpage/cluster/fsm"
	"everpage/cluster/link"
	"everpage/cluster/ratelog"
)

// Options configures a node's Raft instance.
type Options struct {
	ID     string
	Dir    string // of log and snapshots; created if absent
	Listen net.Listener
	// Advertise is the host at which other nodes reach this one, if it differs from the listen host.
	Advertise string
	// Bootstrap creates a single-node cluster if the directory has no cluster yet.
	Bootstrap bool
	// Applied is an index up to which the node applied this log before it started. Raft does not remember that.
	Applied uint64
	// AddressOf finds where a node listens for Raft now; "" if it is not known.
	AddressOf func(id string) string
	// Timeout is how long a leader may be silent before an election starts. The default is 1.5 seconds.
	Timeout time.Duration
	// Cluster returns the cluster ID, or "" while it is unknown. Nodes of other clusters are rejected.
	Cluster func() string
	// Security dials and accepts connections; nil disables TLS.
	Security Security
	// Network carries the connections that Security does not dial; nil means the operating system's.
	Network link.Network
	Logger  *slog.Logger
}

// MaxVoters limits the number of voters, and so the disks that a commit waits for.
const MaxVoters = 5

// Raft is this node's Raft instance.
type Raft struct {
	opt       Options
	raft      *raft.Raft
	machine   *fsm.FSM
	transport *raft.NetworkTransport
	store     *reserving
	rests     *rests
	stop      context.CancelFunc
	running   sync.WaitGroup
	transfers transfers

	closed       chan struct{} // closed once the library has stopped
	reportClosed func()

	diverged, forgotten             chan struct{}
	reportDiverged, reportForgotten func() // close them
}

const (
	maxPool          = 3
	transportTimeout = 5 * time.Second
	keptSnapshots    = 2
)

// Start starts Raft. A sole voter becomes the leader immediately.
func Start(o Options, machine *fsm.FSM) (r *Raft, err error) {
	o.Timeout = cmp.Or(o.Timeout, 1500*time.Millisecond)
	if o.Security == nil {
		o.Security = plain{network: o.Network}
	}
	if err := os.MkdirAll(o.Dir, 0o700); err != nil {
		return nil, err
	}
	log := newLogger(o.Logger.With("part", "raft"))
	db, err := raftboltdb.New(raftboltdb.Options{Path: filepath.Join(o.Dir, "log.db")})
	if err != nil {
		return nil, fmt.Errorf("raft log in %s: %w", o.Dir, err)
	}
	store := &reserving{entries: entries{db}, path: filepath.Join(o.Dir, "log.db")}
	store.reserve()
	defer func() {
		if err != nil {
			err = errors.Join(err, store.Close())
		}
	}()
	snapshots, err := openSnapshots(o.Dir, log)
	if err != nil {
		return nil, fmt.Errorf("raft snapshots in %s: %w", o.Dir, err)
	}
	cfg := raft.DefaultConfig()
	cfg.LocalID = raft.ServerID(o.ID)
	cfg.HeartbeatTimeout, cfg.ElectionTimeout = o.Timeout, o.Timeout
	// A leader steps down after about half the timeout without a quorum. At rest, the last contact is a heartbeat older.
	cfg.LeaderLeaseTimeout = o.Timeout/2 + o.Timeout/10
	cfg.CommitTimeout = min(cfg.CommitTimeout, o.Timeout/10)
	cfg.Logger = log
	cfg.NoLegacyTelemetry = true
	cfg.ShutdownOnRemove = false // the node says so itself, and goes on reading
	stream := newStream(o.Listen, o.Advertise, o.Cluster, o.Security)
	stream.starting = func() bool { return machine.State().ID == "" }
	transport := raft.NewNetworkTransportWithConfig(&raft.NetworkTransportConfig{
		Stream: stream, MaxPool: maxPool, Timeout: transportTimeout,
		Logger:                newLogger(ratelog.New(log.log)), // anybody can connect
		ServerAddressProvider: addresses{o},
	})
	defer func() {
		if err != nil {
			err = errors.Join(err, transport.Close())
		}
	}()
	has, err := raft.HasExistingState(store, store, snapshots)
	if err != nil {
		return nil, fmt.Errorf("raft log in %s: %w", o.Dir, err)
	}
	if !has && o.Bootstrap {
		alone := raft.Configuration{Servers: []raft.Server{{ID: cfg.LocalID, Address: transport.LocalAddr(), Suffrage: raft.Voter}}}
		if err := raft.BootstrapCluster(cfg, store, store, snapshots, transport, alone); err != nil {
			return nil, fmt.Errorf("new raft log in %s: %w", o.Dir, err)
		}
	}
	r = &Raft{opt: o, machine: machine, transport: transport, store: store, rests: newRests(store, o.Timeout)}
	screened := make(chan raft.RPC)
	checked := checkedTransport{NetworkTransport: transport, addresses: addresses{o}, log: store, rests: r.rests, screened: screened}
	if r.raft, err = raft.NewRaft(cfg, machine, wakingLog{store, r.rests}, store, snapshots, checked); err != nil {
		return nil, fmt.Errorf("raft in %s: %w", o.Dir, err)
	}
	r.run(&witness{log: store, snapshots: snapshots}, screened, stream.ended)
	return r, nil
}

// run starts the work that lasts until Close.
func (r *Raft) run(w *witness, screened chan<- raft.RPC, ended <-chan struct{}) {
	r.closed = make(chan struct{})
	r.reportClosed = sync.OnceFunc(func() { close(r.closed) })
	r.watchDivergence()
	r.raft.RegisterObserver(r.rests.observer())
	r.forgotten = make(chan struct{})
	r.reportForgotten = sync.OnceFunc(func() { close(r.forgotten) })
	screening, stopScreening := context.WithCancel(context.Background())
	heartbeats := make(chan raft.RPC, 1)
	r.transport.SetHeartbeatHandler(func(rpc raft.RPC) { r.receiveHeartbeat(screening, rpc, heartbeats) })
	r.running.Go(func() { r.screen(screening, w, heartbeats, screened) })
	if r.Alone() {
		r.stand()
	}
	ctx, stop := context.WithCancel(context.Background())
	r.stop = stop
	r.running.Go(func() {
		defer stopScreening() // no earlier, because succeed sends requests to this node
		r.succeed(ctx, ended)
	})
}

// Alone reports whether this node is the only voter.
func (r *Raft) Alone() bool {
	servers, err := r.Servers()
	if err != nil {
		return false
	}
	voters, me := 0, false
	for _, s := range servers {
		if s.Voter {
			voters++
			me = me || s.ID == r.opt.ID
		}
	}
	return me && voters == 1
}

// stand makes this node stand for election at once instead of listening for a leader first. It tells itself what a leader
// that steps down tells its successor; if that fails, the election comes by itself after the timeout.
func (r *Raft) stand() {
	id, address := raft.ServerID(r.opt.ID), r.transport.LocalAddr()
	var resp raft.TimeoutNowResponse
	err := r.transport.TimeoutNow(id, address, &raft.TimeoutNowRequest{RPCHeader: r.header()}, &resp)
	if err != nil {
		r.opt.Logger.Debug("waiting for the election timeout", "error", err)
	}
}

// ErrNotLeader indicates that this node is not the leader.
var ErrNotLeader = errors.New("this node does not lead the cluster")

// Apply puts an entry into the log and waits until it is applied here. It must be called on the leader. Entries that
// every state would reject are not appended.
func (r *Raft) Apply(ctx context.Context, entry []byte) (fsm.Outcome, error) {
	if err := r.machine.Err(); err != nil {
		return fsm.Outcome{}, fmt.Errorf("%w: %w", ErrNotLeader, err)
	}
	if r.Leads() { // else what is here may be old
		err := r.machine.Admit(entry)
		if refused, ok := errors.AsType[*fsm.RejectedError](err); ok {
			return fsm.Outcome{Refused: refused.Reason}, nil
		}
		if err != nil {
			return fsm.Outcome{Err: err}, nil
		}
	}
	timeout := transportTimeout
	if d, ok := ctx.Deadline(); ok {
		timeout = time.Until(d)
	}
	f := r.raft.Apply(entry, timeout)
	if err := r.wait(ctx, f); err != nil {
		return fsm.Outcome{}, leadership(err)
	}
	return f.Response().(fsm.Outcome), nil
}

// Barrier waits until all previously committed entries are applied here. It must be called on the leader.
func (r *Raft) Barrier(ctx context.Context) error {
	return leadership(r.wait(ctx, r.raft.Barrier(transportTimeout)))
}

// leadership marks errors after which another node must be asked. What was proposed may have been agreed all the same.
func leadership(err error) error {
	if errors.Is(err, raft.ErrNotLeader) || errors.Is(err, raft.ErrLeadershipLost) || errors.Is(err, raft.ErrLeadershipTransferInProgress) || errors.Is(err, raft.ErrRaftShutdown) {
		return fmt.Errorf("%w: %w", ErrNotLeader, err)
	}
	return err
}

// Leader returns the id of the node that leads, "" if none is known.
func (r *Raft) Leader() string {
	_, id := r.raft.LeaderWithID()
	return string(id)
}

// Leads reports whether this node leads.
func (r *Raft) Leads() bool { return r.raft.State() == raft.Leader }

// LastContact returns the time of the last contact with the leader, or the current time on the leader.
func (r *Raft) LastContact() time.Time {
	if r.Leads() {
		return time.Now()
	}
	return r.raft.LastContact()
}

// Term returns the current term.
func (r *Raft) Term() uint64 { return r.raft.CurrentTerm() }

// LeaderChanges returns a channel that receives true when this node becomes the leader, and false when it steps down.
func (r *Raft) LeaderChanges() <-chan bool { return r.raft.LeaderCh() }

// Applied returns the index of the last entry that the state machine has.
func (r *Raft) Applied() uint64 { return r.raft.AppliedIndex() }

// Server is a member of the Raft configuration.
type Server struct {
	ID, Address string
	Voter       bool
}

// Servers returns the Raft configuration.
func (r *Raft) Servers() ([]Server, error) {
	f := r.raft.GetConfiguration()
	if err := f.Error(); err != nil {
		return nil, err
	}
	var out []Server
	for _, s := range f.Configuration().Servers {
		out = append(out, Server{string(s.ID), string(s.Address), s.Suffrage == raft.Voter})
	}
	return out, nil
}

// Put adds a node or changes its address or vote. It must be called on the leader.
func (r *Raft) Put(ctx context.Context, s Server) error {
	id, address := raft.ServerID(s.ID), raft.ServerAddress(s.Address)
	if s.Voter {
		return leadership(r.wait(ctx, r.raft.AddVoter(id, address, 0, transportTimeout)))
	}
	return leadership(r.wait(ctx, r.raft.AddNonvoter(id, address, 0, transportTimeout)))
}

// Demote makes a node a nonvoter. It must be called on the leader.
func (r *Raft) Demote(ctx context.Context, id string) error {
	return leadership(r.wait(ctx, r.raft.DemoteVoter(raft.ServerID(id), 0, transportTimeout)))
}

// Remove removes a node. It must be called on the leader.
func (r *Raft) Remove(ctx context.Context, id string) error {
	return leadership(r.wait(ctx, r.raft.RemoveServer(raft.ServerID(id), 0, transportTimeout)))
}

// Address returns this node's advertised Raft address.
func (r *Raft) Address() string { return string(r.transport.LocalAddr()) }

// Close shuts down this node's Raft instance.
func (r *Raft) Close() error {
	r.stop()
	r.running.Wait()
	r.rests.close()
	defer r.reportClosed()
	return errors.Join(r.raft.Shutdown().Error(), r.transport.Close(), r.store.Close())
}

// addresses looks servers up by id, since they may have moved.
type addresses struct{ o Options }

// ServerAddr implements raft.ServerAddressProvider. Where it fails the address that the log has is used.
func (a addresses) ServerAddr(id raft.ServerID) (raft.ServerAddress, error) {
	if string(id) == a.o.ID {
		return raft.ServerAddress(a.o.Listen.Addr().String()), nil
	}
	if a.o.AddressOf != nil {
		if address := a.o.AddressOf(string(id)); address != "" {
			return raft.ServerAddress(address), nil
		}
	}
	return "", fmt.Errorf("the address of node %s is unknown", id)
}
