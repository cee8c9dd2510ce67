package branchserver

import (
	"context"
	"crypto/rand"
	"encoding/binary"
	"errors"
	"fmt"
	"net"
	"strings"
	"sync"
	"time"

	"github.com/jackc/pglogrepl"
	"github.com/jackc/pgx/v5/pgconn"
	"github.com/jackc/pgx/v5/pgproto3"
	"golang.org/x/sync/errgroup"

	"everpage/cmd/compute/clone"
	"everpage/pageapi"
	pb "everpage/pageapi/pagepb/everpage/v1"
	"everpage/wal/pg"
	"everpage/wal/retry"
)

// Each acceptor gets its WAL from a replication connection of its own, so a slow one delays no other and the endpoint buffers
// nothing. On all of them the endpoint confirms only what a quorum has.

const (
	heartbeatEvery = time.Second
	// announceDelay gathers commits before the acceptors are told of them, and so batches their ingest.
	announceDelay = 10 * time.Millisecond
	// responseWait is how long an acceptor may be silent until its stream is opened again.
	responseWait = 10 * time.Second
)

var feedBackoff = retry.Backoff{Min: 50 * time.Millisecond, Max: time.Second}

// feed supplies one acceptor until ctx ends or the epoch is fenced.
func (s *server) feed(ctx context.Context, acceptor int) {
	for failures := 1; ; failures++ {
		began := time.Now()
		err := (&stream{server: s, acceptor: acceptor}).run(ctx)
		if errors.Is(err, errReplaced) {
			s.stop(errReplaced)
			return
		}
		const adminShutdown = "57P01" // of pg_terminate_backend; commits would wait for a backoff
		if e, ok := errors.AsType[*pgconn.PgError](err); ok && e.Code == adminShutdown && retry.Sleep(ctx, reconnectDelay) == nil {
			failures = 0
			continue
		}
		if s.feedError.Store(&err); time.Since(began) > 2*responseWait {
			failures = 1
		}
		if failures == 1 && s.life.Err() == nil {
			s.log.Warn("could not send WAL to a node; retrying", "node", s.granted.Acceptors[acceptor].Address, "error", err)
		}
		if retry.Sleep(ctx, feedBackoff.After(failures)) != nil {
			return
		}
	}
}

// stream joins a replication connection and a call of AppendWAL.
type stream struct {
	*server
	acceptor int

	sending sync.Mutex
	node    pb.BranchService_AppendWALClient

	confirming sync.Mutex
	line       net.Conn // to the server; nil until it streams
	confirmed  pg.LSN
}

func (t *stream) run(ctx context.Context) error {
	to := t.granted.Acceptors[t.acceptor]
	service, err := pageapi.BranchesAt(t.client, to.Address)
	if err != nil {
		return err
	}
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	silent := time.AfterFunc(responseWait, cancel)
	defer silent.Stop()
	g, ctx := errgroup.WithContext(ctx)
	if t.node, err = service.AppendWAL(ctx); err != nil {
		return pageapi.CallError(to.Address, err)
	}
	t.send(&pb.AppendWALRequest{Epoch: t.epoch, Node: to.Node})
	g.Go(func() error {
		for first := true; ; first = false {
			ack, err := t.node.Recv()
			if err != nil {
				return pageapi.CallError(to.Address, err)
			} else if ack.Fenced {
				return errReplaced
			}
			if ack.Retiring {
				t.stop(errRetiring)
			}
			silent.Reset(responseWait)
			t.confirm(t.quorum.acknowledge(t.acceptor, pg.LSN(ack.Synced), pg.LSN(ack.Durable)), false)
			if first {
				g.Go(func() error { return t.copyWAL(ctx, pg.LSN(ack.Synced)) })
				g.Go(func() error { return t.announce(ctx) })
			}
		}
	})
	return g.Wait()
}

// send ignores errors: Recv returns their cause.
func (t *stream) send(m *pb.AppendWALRequest) {
	t.sending.Lock()
	defer t.sending.Unlock()
	_ = t.node.Send(m)
}

// announce tells the acceptor what is committed, and that the endpoint is alive.
func (t *stream) announce(ctx context.Context) error {
	heartbeat := retry.NewTicker(heartbeatEvery)
	defer heartbeat.Stop()
	for told, due := pg.LSN(0), true; ; {
		committed, _, changed := t.quorum.watch()
		if due || committed > told {
			t.confirm(committed, false) // the connection that has confirmed it first may still be catching up, and not count
			t.send(&pb.AppendWALRequest{Committed: uint64(committed)})
			told, due = committed, false
		}
		select {
		case <-heartbeat.C:
			due = true
		case <-changed:
			_ = retry.Sleep(ctx, announceDelay) // the next turn ends with ctx
		case <-ctx.Done():
			return context.Cause(ctx)
		}
	}
}

// confirm tells the server that commits up to an LSN may return.
func (t *stream) confirm(committed pg.LSN, again bool) {
	t.confirming.Lock()
	defer t.confirming.Unlock()
	if t.line == nil || committed == 0 || committed <= t.confirmed && !again {
		return
	}
	t.confirmed = max(t.confirmed, committed)
	status := []byte{pglogrepl.StandbyStatusUpdateByteID}
	for range 3 { // written, flushed and applied
		status = binary.BigEndian.AppendUint64(status, uint64(t.confirmed))
	}
	status = append(binary.BigEndian.AppendUint64(status, uint64(pg.TimestampOf(time.Now()))), 0)
	message, _ := (&pgproto3.CopyData{Data: status}).Encode(nil) // it is short enough
	_, _ = t.line.Write(message)                                 // copyWAL notices a broken connection
}

// copyWAL streams the server's WAL from an LSN on to the acceptor.
func (t *stream) copyWAL(ctx context.Context, from pg.LSN) error {
	select {
	case <-t.up:
	case <-ctx.Done():
		return context.Cause(ctx)
	}
	conn, err := t.replicate(ctx, clone.WriterStandby)
	if err != nil {
		return err
	}
	line := conn.Conn()
	defer line.Close()
	slot := "everpage_" + strings.ToLower(rand.Text())
	if _, err := conn.Exec(ctx, "CREATE_REPLICATION_SLOT "+slot+" TEMPORARY PHYSICAL RESERVE_WAL").ReadAll(); err != nil {
		return err
	}
	if err := pglogrepl.StartReplication(ctx, conn, slot, pglogrepl.LSN(from), pglogrepl.StartReplicationOptions{Mode: pglogrepl.PhysicalReplication}); err != nil {
		return err
	}
	defer context.AfterFunc(ctx, func() { line.Close() })()
	t.confirming.Lock()
	t.line = line
	t.confirming.Unlock()
	committed, _, _ := t.quorum.watch()
	t.confirm(committed, true)
	for {
		m, err := conn.Frontend().Receive()
		if err != nil {
			return err
		}
		switch m := m.(type) {
		case *pgproto3.ErrorResponse:
			return pgconn.ErrorResponseToPgError(m)
		case *pgproto3.CopyData:
			if len(m.Data) == 0 || m.Data[0] != pglogrepl.XLogDataByteID { // a keepalive
				committed, _, _ := t.quorum.watch()
				t.confirm(committed, true)
				continue
			}
			data, err := pglogrepl.ParseXLogData(m.Data[1:])
			if err != nil {
				return err
			}
			t.send(&pb.AppendWALRequest{At: uint64(data.WALStart), Wal: data.WALData})
		case *pgproto3.NoticeResponse, *pgproto3.ParameterStatus:
		default:
			return fmt.Errorf("the server has ended replication with %T", m)
		}
	}
}
