package sim

// This file does for a simulated directory what package mountserver does for a real one. The sender of its WAL is the real one.

import (
	"context"
	"encoding/json"
	"errors"
	"sync"
	"time"

	"everpage/cmd/compute/inquiry"
	"everpage/cmd/compute/walsender"
	"everpage/pageapi"
	"everpage/pageapi/walproto"
	"everpage/wal/pg"
	"everpage/wal/retry"
	"everpage/wal/stream"
)

// agentMount sends the WAL of a directory. It outlasts its server, and is not paused with that.
type agentMount struct {
	process   *agentProcess
	directory *directory
	sender    *walsender.Sender
	tap       *walTap

	requests    hang               // of its server. The sender goes on, so the nodes notice nothing.
	stopSending context.CancelFunc // nil if it only delivers
}

func (p *agentProcess) newMount(d *directory, client *pageapi.Client) *agentMount {
	m := &agentMount{process: p, directory: d, tap: newWALTap(client, d, p.nodes)}
	history := d.successor.History()
	m.sender = walsender.New(walsender.Options{
		Hello: walproto.Hello{Source: client.Source(), Secret: d.secret, Timeline: history.Timeline, History: history.Format()},
		WAL:   d.successor.Server, End: d.successor.End(), Nodes: m.tap, Log: d.source.w.log.With("at", p.name),
		Followed: m.markFollowed, Answer: m.answer,
	})
	return m
}

func (m *agentMount) markFollowed(cluster string) error {
	if err := m.process.proceed(); err != nil {
		return err
	}
	m.directory.cluster.Store(&cluster)
	return nil
}

// answer logs in to the server from its own machine.
func (m *agentMount) answer(ctx context.Context, question json.RawMessage) (json.RawMessage, error) {
	if running := m.process.currentServer(); running != nil {
		if err := running.postmaster.wait(ctx); err != nil {
			return nil, err
		}
	}
	server := m.directory.successor
	via := stream.Connector{Network: m.process.network}
	conn, err := via.Connect(ctx, server.Conninfo(), stream.SQL, "everpage mount")
	if err != nil {
		return nil, err
	}
	defer conn.Close()
	identity := stream.ServerIdentity{SystemID: server.SystemID(), Timeline: m.directory.timeline}
	return inquiry.Answer(ctx, inquiry.Session{Conn: conn, Identity: identity, Trials: &inquiry.Trials{}}, question)
}

// serve waits until the mount can answer a request.
func (m *agentMount) serve(ctx context.Context) error {
	if err := m.requests.wait(ctx); err != nil {
		return err
	}
	return m.process.disk.wait(ctx)
}

// flush is fdatasync. It returns once the nodes have the WAL that the server has written so far, and lets those commits return.
func (m *agentMount) flush(ctx context.Context) (pg.LSN, error) {
	if err := m.serve(ctx); err != nil {
		return 0, err
	}
	server := m.directory.successor
	end := server.End()
	m.sender.Offer(end)
	flushErr := m.sender.Await(ctx, end)
	if err := errors.Join(flushErr, m.serve(ctx), m.process.proceed()); err != nil {
		return 0, err
	}
	server.EndFlush(end, m.tap.requireMajority(end))
	server.SetArchived(m.sender.Archived())
	return end, nil
}

// deliver runs the sender until a node has all WAL.
func (m *agentMount) deliver(ctx context.Context) error {
	ctx, cancel := context.WithCancelCause(ctx)
	var sending sync.WaitGroup
	defer sending.Wait()
	defer cancel(nil)
	sending.Go(func() { cancel(m.sender.Run(ctx)) })
	for !m.sender.IsDelivered() {
		if retry.Sleep(ctx, 50*time.Millisecond) != nil {
			return context.Cause(ctx)
		}
	}
	return nil
}
