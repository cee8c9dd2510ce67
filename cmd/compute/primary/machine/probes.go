package machine

import (
	"context"
	"errors"
	"io"
	"net"
	"os"
	"path/filepath"
	"strings"
	"syscall"
	"time"

	"everpage/cmd/compute/clone"
	"everpage/cmd/compute/postmaster"
	"everpage/cmd/compute/primary"
	"everpage/pageapi/fusefs"
	"everpage/wal/disk"
)

// This file asks the parts of a holder for a sign of life.

const (
	heartbeatFile = "heartbeat"
	// probeTimeout ends a connection that a postmaster has not served, so that another can be tried.
	probeTimeout = 20 * time.Second
)

// Probe implements primary.Server.
func (s *server) Probe(ctx context.Context, part primary.Part) error {
	switch part {
	case primary.PartDisk:
		return s.probeDisk()
	case primary.PartMount: // the kernel caches no answer to this
		var stat syscall.Statfs_t
		return errors.Join(syscall.Statfs(s.dir, &stat), syscall.Statfs(fusefs.WALPoint(s.dir), &stat))
	}
	return s.probeServer(ctx)
}

// probeDisk overwrites a sector, which needs no commit of the journal. A full disk has answered.
func (s *server) probeDisk() error {
	f, err := os.OpenFile(s.path(heartbeatFile), os.O_CREATE|os.O_WRONLY, 0o600)
	if err == nil {
		_, err = f.WriteAt(make([]byte, 512), 0)
		err = errors.Join(err, disk.SyncData(f), f.Close())
	}
	if errors.Is(err, syscall.ENOSPC) || errors.Is(err, syscall.EDQUOT) {
		return nil
	}
	return err
}

// probeServer connects, and ends its side without a word. The postmaster must start a process for that, which closes the
// connection before it reads any catalog or logs anything. A refusal will do too: only silence is a failure.
func (s *server) probeServer(ctx context.Context) error {
	ctx, cancel := context.WithTimeout(ctx, probeTimeout)
	defer cancel()
	network, address := s.address()
	if address == "" {
		return nil
	}
	conn, err := new(net.Dialer).DialContext(ctx, network, address)
	if errors.Is(err, syscall.EAGAIN) || ctx.Err() != nil { // its queue is full
		return err
	}
	if err != nil {
		return nil
	}
	defer conn.Close()
	deadline, _ := ctx.Deadline()
	if err := conn.SetDeadline(deadline); err != nil {
		return err
	}
	_ = conn.(halfCloser).CloseWrite() // then the read fails too
	_, err = io.ReadFull(conn, make([]byte, 1))
	if errors.Is(err, os.ErrDeadlineExceeded) {
		return err
	}
	return nil
}

// halfCloser is a TCP or Unix connection.
type halfCloser interface{ CloseWrite() error }

// address returns where the postmaster listens.
func (s *server) address() (network, address string) {
	state := postmaster.PIDFileIn(clone.OverlayOf(s.dir)).Read()
	switch {
	case state.SocketDir != "":
		dir := state.SocketDir
		if !filepath.IsAbs(dir) && !strings.HasPrefix(dir, "@") {
			dir = filepath.Join(s.dir, dir)
		}
		return "unix", dir + "/.s.PGSQL." + state.Port
	case state.Host == "*":
		return "tcp", net.JoinHostPort("localhost", state.Port)
	case state.Host != "":
		return "tcp", net.JoinHostPort(state.Host, state.Port)
	}
	return "", ""
}
