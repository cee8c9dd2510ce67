package e2e

import (
	"bytes"
	"fmt"
	"io"
	"net"
	"sync"
	"sync/atomic"
	"testing"

	"everpage/deploy/test/pgtest"
)

// backupGate forwards connections to a server, but holds up a base backup after its first megabyte until open is closed.
type backupGate struct {
	uri     string
	open    chan struct{}
	backups atomic.Int32
}

func newBackupGate(t *testing.T, s *pgtest.Server, user string) *backupGate {
	listener, err := net.Listen("tcp", "127.0.0.1:0")
	noError(t, err)
	t.Cleanup(func() { listener.Close() })
	g := &backupGate{uri: fmt.Sprintf("postgres://%s@%s/postgres?sslmode=disable", user, listener.Addr()), open: make(chan struct{})}
	go func() {
		for {
			client, err := listener.Accept()
			if err != nil {
				return
			}
			go g.forward(t, client, fmt.Sprintf("127.0.0.1:%d", s.Port()))
		}
	}()
	return g
}

// observer is a writer that only looks at the bytes.
type observer func([]byte)

func (o observer) Write(p []byte) (int, error) {
	o(p)
	return len(p), nil
}

func (g *backupGate) forward(t *testing.T, client net.Conn, address string) {
	defer client.Close()
	server, err := net.Dial("tcp", address)
	if err != nil {
		return
	}
	var isBackup atomic.Bool
	go func() {
		defer server.Close()
		io.Copy(server, io.TeeReader(client, observer(func(p []byte) {
			if bytes.Contains(p, []byte("BASE_BACKUP")) {
				isBackup.Store(true)
				g.backups.Add(1)
			}
		})))
	}()
	if _, err := io.CopyN(client, server, 1<<20); err != nil {
		return
	}
	if isBackup.Load() {
		select {
		case <-g.open:
		case <-t.Context().Done():
		}
	}
	io.Copy(client, server)
}

// The primary writes more WAL during the base backup than its slots may retain. No slot is lost, and no commit returns
// before the backup has ended, although any standby would do.
func TestWALIsStreamedDuringBaseBackup_Slow(t *testing.T) {
	t.Parallel()
	s := newPrimary(t, map[string]string{"synchronous_standby_names": "*", "synchronous_commit": "local", "autovacuum": "off"})
	limit := s.MustSQL(t, "postgres", "select 3 * setting::bigint from pg_settings where name = 'wal_segment_size'")[0][0]
	s.MustSQL(t, "postgres", "alter system set max_slot_wal_keep_size = '"+limit+"B'", "alter system set wal_keep_size = 0",
		"select pg_reload_conf()", "create table t (i int)")
	gate := newBackupGate(t, s, "postgres")
	nodes := newCluster(t, 3, "--store", "file://"+t.TempDir())
	nodes[0].Must(t, "attach", gate.uri)
	const stream = " from pg_stat_replication where application_name = 'everpage base backup WAL' and state = 'streaming'"
	waitValue(t, s, "select count(*)"+stream, "1")

	var commits sync.WaitGroup
	t.Cleanup(commits.Wait)
	for _, level := range []string{"remote_write", "on"} {
		commits.Go(func() {
			if _, err := s.SQL(t.Context(), "postgres", "set synchronous_commit = "+level+"; insert into t values (0)"); err != nil {
				t.Errorf("commit with %s: %v", level, err)
			}
		})
	}
	const waiting = "select count(*) from pg_stat_activity where wait_event = 'SyncRep'"
	waitValue(t, s, waiting, "2")
	for round := range 6 {
		if round == 3 {
			s.MustSQL(t, "postgres", "select pg_terminate_backend(pid)"+stream)
		}
		end := s.MustSQL(t, "postgres", "insert into t select generate_series(1, 1000)", "select pg_switch_wal()")[0][0]
		s.MustSQL(t, "postgres", "checkpoint")
		waitValue(t, s, "select count(*) from pg_replication_slots where restart_lsn >= '"+end+"'", "2") // with the hold slot
	}
	waitValue(t, s, "select sync_state"+stream, "async")
	waitValue(t, s, waiting, "2")

	close(gate.open)
	for _, n := range nodes {
		caughtUp(t, n, s)
	}
	commits.Wait()
	if n := gate.backups.Load(); n != 1 {
		t.Errorf("%d base backups were taken", n)
	}
	settled(t, nodes[0], map[string]int{"node1": 8, "node2": 8, "node3": 8})
	nodes[0].Must(t, "backup", "now")
	nodes[0].Must(t, "verify")
	compareStopped(t, nodes[0], s)
}

// The slot follows the stream even if the role may only replicate.
func TestSlotMovesDuringBaseBackupWithoutSQL_Slow(t *testing.T) {
	t.Parallel()
	s := newPrimary(t)
	s.MustSQL(t, "postgres", "create role replicator login replication", "revoke connect on database postgres, template1 from public")
	gate := newBackupGate(t, s, "replicator")
	n := newNode(t)
	n.Must(t, "attach", gate.uri)
	waitValue(t, s, "select count(*) from pg_stat_replication where state = 'streaming'", "1")
	start := s.MustSQL(t, "postgres", "select pg_current_wal_lsn()")[0][0]
	eventually(t, "the slot has passed the start of the backup", func() (bool, string) {
		// The stream gets another segment only when it has been idle for a while, so that the node finds it caught up.
		if len(s.MustSQL(t, "postgres", "select 1 from pg_control_checkpoint() where checkpoint_time < now() - interval '2s'")) > 0 {
			s.MustSQL(t, "postgres", "checkpoint", "select pg_switch_wal()", "checkpoint")
		}
		rows := s.MustSQL(t, "postgres", "select restart_lsn > '"+start+"', restart_lsn from pg_replication_slots")
		return len(rows) == 1 && rows[0][0] == "t", fmt.Sprint(rows)
	})
	close(gate.open)
	caughtUp(t, n, s)
	if n := gate.backups.Load(); n != 1 {
		t.Errorf("%d base backups were taken", n)
	}
	compareStopped(t, n, s)
}
