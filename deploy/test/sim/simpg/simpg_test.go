package simpg

import (
	"bytes"
	"errors"
	"fmt"
	"io"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"testing"
	"testing/synctest"
	"time"

	"github.com/jackc/pglogrepl"
	"github.com/jackc/pgx/v5/pgconn"

	"everpage/deploy/test/pgtest"
	"everpage/deploy/test/sim/simnet"
	"everpage/wal"
	"everpage/wal/pg"
	"everpage/wal/stream"
)

// scene is a server and a client's machine in a bubble.
type scene struct {
	*testing.T
	server  *Server
	client  *simnet.Host
	flushed []string
}

func newScene(t *testing.T, recording *Recording) *scene {
	network := simnet.New()
	s := &scene{T: t, client: network.Host("127.77.0.1")}
	options := Options{Flushed: func(standby string, c *Commit) { s.flushed = append(s.flushed, fmt.Sprint(standby, c.Number)) }}
	var err error
	s.server, err = Start(recording, network.Host("127.77.1.1"), "127.77.1.1:41432", options)
	s.check(err)
	t.Cleanup(s.server.Stop)
	return s
}

func (s *scene) check(err error) {
	s.Helper()
	if err != nil {
		s.Fatal(err)
	}
}

func (s *scene) wantError(got, want error) {
	s.Helper()
	if !errors.Is(got, want) {
		s.Fatalf("got error %v, want %v", got, want)
	}
}

// commit plays n steps, and returns the last.
func (s *scene) commit(n int) *Commit {
	for range n {
		_, err := s.server.Commit()
		s.check(err)
	}
	return s.server.Last()
}

func (s *scene) connect(mode stream.Mode) *stream.Conn {
	conn, err := stream.Connector{Network: s.client}.Connect(s.Context(), s.server.Conninfo(), mode, "test")
	s.check(err)
	s.Cleanup(conn.Close)
	return conn
}

// standby streams with a slot of its own name. It is silent unless the returned function reports a position.
func (s *scene) standby(name string) (report func(pg.LSN)) {
	_, err := stream.EnsureSlot(s.Context(), s.connect(stream.Replication), name)
	s.check(err)
	config, err := pgconn.ParseConfig(s.server.Conninfo() + "&replication=true&application_name=" + name)
	s.check(err)
	config.DialFunc = s.client.DialContext
	conn, err := pgconn.ConnectConfig(s.Context(), config)
	s.check(err)
	s.Cleanup(func() { conn.Conn().Close() })
	conn.Exec(s.Context(), fmt.Sprintf("START_REPLICATION SLOT %s PHYSICAL %s TIMELINE 1", name, s.server.End()))
	return func(flushed pg.LSN) {
		synctest.Wait()
		s.check(pglogrepl.SendStandbyStatusUpdate(s.Context(), conn, pglogrepl.StandbyStatusUpdate{WALWritePosition: pglogrepl.LSN(flushed)}))
		synctest.Wait()
	}
}

func TestWaldumpAcceptsAFailover(t *testing.T) {
	var first, end pg.LSN
	var streamed bytes.Buffer
	recording := Load(t)
	synctest.Test(t, func(t *testing.T) {
		s := newScene(t, recording)
		first = segmentSize.Floor(s.server.End())
		s.commit(400)
		s.server.SwitchWAL()
		s.commit(5)
		s.check(s.server.Failover(20))
		s.commit(100)
		s.server.SwitchWAL()
		end = s.commit(1).LSN
		s.check(stream.CopyWAL(s.Context(), s.connect(stream.Replication), 2, first, end, &streamed))
	})

	dir := t.TempDir()
	streamed.Write(make([]byte, segmentEnd(end)-end))
	for at := first; at < end; at = segmentEnd(at) {
		segment := wal.Segment{Timeline: 2, Number: segmentSize.Number(at)}
		if err := os.WriteFile(filepath.Join(dir, segment.Name(segmentSize)), streamed.Next(int(segmentSize)), 0o600); err != nil {
			t.Fatal(err)
		}
	}
	bin, err := pgtest.Fetch(t.Context(), int(major))
	if err != nil {
		t.Fatal(err)
	}
	out, err := exec.Command(filepath.Join(bin, "pg_waldump"), "-p", dir, "-t", "2", "-r", "XLOG", "-s", first.String(), "-e", end.String()).CombinedOutput()
	if err != nil || !bytes.Contains(out, []byte("END_OF_RECOVERY tli 2; prev tli 1")) {
		t.Fatalf("pg_waldump: %v\n%s", err, out)
	}
}

func TestOracleRejectsStaleAndLostPages(t *testing.T) {
	recording := Load(t)
	synctest.Test(t, func(t *testing.T) {
		s := newScene(t, recording)
		lost := s.commit(10)
		s.check(s.server.Failover(1))
		kept := s.commit(1)

		rejected := map[*Commit]int{}
		for _, p := range kept.Changed() {
			forks := s.server.recording.Forks
			f := forks[slices.IndexFunc(forks, func(f *fork) bool { return f.ID == p.Fork })]
			right, err := kept.page(f, p.Block)
			s.check(err)
			s.check(kept.CheckPage(p.Fork, p.Block, right))
			for _, other := range []*Commit{lost, kept.Parent} {
				page, err := other.page(f, p.Block)
				s.check(err)
				if kept.CheckPage(p.Fork, p.Block, page) == nil {
					s.Errorf("%v of commit %d on timeline 1 was accepted", p, other.Number)
				}
				page.SetLSN(right.LSN())
				if kept.CheckPage(p.Fork, p.Block, page) != nil {
					rejected[other]++
				}
			}
		}
		if rejected[lost] == 0 || rejected[kept.Parent] == 0 {
			s.Errorf("with the right LSN, %d lost and %d stale pages were rejected", rejected[lost], rejected[kept.Parent])
		}
	})
}

func TestSlotsHoldWAL(t *testing.T) {
	recording := Load(t)
	synctest.Test(t, func(t *testing.T) {
		s := newScene(t, recording)
		start := s.server.End()
		s.standby("a")
		first := s.commit(1)
		s.server.SwitchWAL()
		readAfterCheckpoint := func() error {
			s.server.Checkpoint()
			return stream.CopyWAL(s.Context(), s.connect(stream.Replication), 1, start, first.LSN, io.Discard)
		}
		advance := func() error { return stream.AdvanceSlot(s.Context(), s.connect(stream.SQL), "a", s.server.End()) }

		time.Sleep(senderTimeout - time.Second)
		s.wantError(advance(), stream.ErrSlotActive)
		s.check(readAfterCheckpoint())
		time.Sleep(2 * time.Second)
		s.check(advance())
		s.wantError(readAfterCheckpoint(), stream.ErrWALRemoved)

		s.check(s.server.InvalidateSlot("a"))
		s.wantError(advance(), stream.ErrSlotLost)
		s.check(s.server.Failover(0))
		s.wantError(advance(), stream.ErrSlotMissing)
	})
}

func TestCommitsWaitForAQuorum(t *testing.T) {
	recording := Load(t)
	synctest.Test(t, func(t *testing.T) {
		s := newScene(t, recording)
		s.server.SetSynchronous(2, "a", "b")
		a, b, other := s.standby("a"), s.standby("b"), s.standby("other")
		second := s.commit(2)
		a(second.LSN)
		b(second.LSN - 1)
		other(second.LSN)
		if names, _ := second.Parent.Acknowledged(); !slices.Equal(names, []string{"a", "b"}) {
			s.Errorf("the first commit was acknowledged by %v", names)
		}
		if names, ok := second.Acknowledged(); ok {
			s.Errorf("the second commit was acknowledged by %v", names)
		}
		if want := []string{"a1", "a2", "b1", "other1", "other2"}; !slices.Equal(s.flushed, want) {
			s.Errorf("flushed %v, want %v", s.flushed, want)
		}
	})
}

func TestOnlyForeignQueriesAreUnknown(t *testing.T) {
	recording := Load(t)
	synctest.Test(t, func(t *testing.T) {
		s := newScene(t, recording)
		last := s.commit(1)
		conn := s.connect(stream.SQL)
		identity := stream.ServerIdentity{SystemID: s.server.SystemID(), Timeline: 1}
		end, err := stream.ReadWALEnd(s.Context(), conn, identity)
		s.check(err)
		committed, err := stream.Committed(s.Context(), conn, []uint64{end.EndXID - 1})
		s.check(err)
		if end.Flushed != last.LSN || !slices.Equal(committed, []uint64{uint64(last.XID)}) {
			s.Errorf("WAL ends at %s with %v, want %s with %d", end.Flushed, committed, last.LSN, last.XID)
		}
		_, err = stream.Connector{Network: s.client}.ReadActivity(s.Context(), s.server.Conninfo(), identity)
		s.check(err)

		_, err = conn.Query(s.Context(), "SELECT 1")
		if unknown := s.server.Unknown(); err == nil || !slices.Equal(unknown, []string{"SELECT 1"}) {
			s.Errorf("got error %v and unknown requests %q", err, unknown)
		}
	})
}
