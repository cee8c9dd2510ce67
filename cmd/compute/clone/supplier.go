package clone

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"net"
	"os"
	"path/filepath"
	"sync"
	"sync/atomic"

	"everpage/cmd/compute/clone/internal/sandbox"
	"everpage/cmd/internal/session"
)

// supplyOf tells the sandbox of a partial copy whom to ask for files, and about which directories.
func (h Home) supplyOf(name string) *sandbox.Supply {
	return &sandbox.Supply{
		Socket:  filepath.Join(h.dir(name), "supplier.sock"),
		Watched: []string{"base/", "global", "pg_tblspc/", "pg_xact", "pg_multixact/", "pg_commit_ts"},
	}
}

// supplier is the command's side of a sandbox.Supply. Its first failure closes all connections, which ends the server
// and keeps another from starting.
type supplier struct {
	files   *partialCopy
	cancel  context.CancelCauseFunc
	failure func() error // nil while it works
	running sync.WaitGroup

	servers atomic.Int32 // that have connected; the check of the sort order may need one of its own
	inUse   atomic.Int32 // the number of the one that the command uses; 0 during startup

	all    sync.Once
	allErr error
}

// startSupplier serves a partial copy that Create has just returned, until stop. Like a mount, it outlasts ctx.
func (h Home) startSupplier(ctx context.Context, c *Clone) (*supplier, error) {
	socket := h.supplyOf(c.Name).Socket
	listener, err := net.Listen("unix", socket)
	if err != nil {
		return nil, err
	}
	if err := os.Chmod(socket, 0o600); err != nil {
		return nil, errors.Join(err, listener.Close())
	}
	ctx, cancel := context.WithCancelCause(context.WithoutCancel(ctx))
	context.AfterFunc(ctx, func() { listener.Close() })
	s := &supplier{files: c.leftOut, cancel: cancel, failure: func() error { return context.Cause(ctx) }}
	s.running.Go(func() {
		for {
			conn, err := listener.Accept()
			if err != nil {
				cancel(err)
				return
			}
			number := s.servers.Add(1)
			s.running.Go(func() { s.serve(ctx, conn, number) })
		}
	})
	return s, nil
}

// started says that the command begins to use the latest server.
func (s *supplier) started() { s.inUse.Store(s.servers.Load()) }

// stop returns when no more files are written. Its result is the failure that has ended the server before, if any.
func (s *supplier) stop() error {
	err := s.failure()
	s.cancel(nil)
	s.running.Wait()
	if err != nil {
		return &session.StoppedError{Cause: err}
	}
	return nil
}

// serve responds to the sandbox of one server.
func (s *supplier) serve(ctx context.Context, conn net.Conn, number int32) {
	context.AfterFunc(ctx, func() { conn.Close() })
	needs := json.NewDecoder(conn)
	for {
		var need sandbox.Need
		if err := needs.Decode(&need); err != nil {
			break
		}
		s.running.Go(func() {
			if err := s.supply(ctx, need); err != nil {
				s.cancel(err)
				return
			}
			fmt.Fprintln(conn, need.ID) // if the sandbox is gone, the next read fails too
		})
	}
	if s.inUse.Load() == number {
		s.cancel(errors.New("the server of a temporary clone has exited unexpectedly"))
	}
}

func (s *supplier) supply(ctx context.Context, need sandbox.Need) error {
	switch need.Kind {
	case sandbox.NeedFile:
		return s.files.copyRelation(ctx, need.Path)
	case sandbox.NeedListing:
		// A starting server lists every database, but only to remove temporary files and to reset unlogged relations,
		// and the files that were left out need neither. Later listings, as by CREATE DATABASE, must be complete.
		if s.inUse.Load() == 0 {
			return nil
		}
		return s.files.copyDirectory(ctx, need.Path)
	}
	s.all.Do(func() { s.allErr = s.files.copyAll(ctx, need.Why) })
	return s.allErr
}
