package e2e

import (
	"context"
	"flag"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"sync"
	"syscall"
	"testing"
	"time"

	"everpage/deploy/test/pgtest"
)

// This file has what tests need to run stock consumers of WAL.

var consumerMajor = flag.Int("standby-major", pgtest.DefaultMajor, "PostgreSQL `major` for the tests of standbys and timelines; those with pg_basebackup need 14 or 15")

// logDigest sums up the table log, which these tests write to.
const logDigest = "select count(*) || ' rows, sum ' || coalesce(sum(i), 0) from log"

// smallSegmentPrimary starts a server with segments of 1 MB and the table log. The role streamer may use everpage sql.
func smallSegmentPrimary(t *testing.T, port int, settings ...map[string]string) *pgtest.Server {
	t.Helper()
	base := map[string]string{
		"autovacuum": "off", "wal_keep_size": "256MB", "min_wal_size": "2MB", "hot_standby": "on", "wal_retrieve_retry_interval": "300ms", "checkpoint_timeout": "1h",
	}
	s := pgtest.New(t, pgtest.Config{
		Major: *consumerMajor, Port: port, InitdbArgs: []string{"--wal-segsize=1"}, Settings: primarySettings(base, pgtest.Merge(settings...)),
	})
	s.MustSQL(t, "postgres", "create table log (i int, pad text)", "create role streamer login replication password 'secret'")
	return s
}

// openDirectory starts a server on a data directory. The server ends with the test.
func openDirectory(t *testing.T, dir string, port int, settings map[string]string) (*pgtest.Server, error) {
	s, err := pgtest.Open(t.Context(), dir, pgtest.Config{Major: *consumerMajor, Dir: dir + ".server", Port: port, Settings: settings, ReadyTimeout: patience})
	if err == nil {
		t.Cleanup(func() { s.Close() })
	}
	return s, err
}

func mustOpenDirectory(t *testing.T, dir string, port int, settings map[string]string) *pgtest.Server {
	t.Helper()
	s, err := openDirectory(t, dir, port, settings)
	noError(t, err)
	return s
}

// sharedDirectory makes a directory that servers may write to.
func sharedDirectory(t *testing.T) string {
	t.Helper()
	dir, err := os.MkdirTemp("", "everpage-wal-")
	noError(t, err)
	t.Cleanup(func() { os.RemoveAll(dir) })
	noError(t, os.Chmod(dir, 0o777))
	return dir
}

// waitDigest waits until a server has the same rows in log as another one.
func waitDigest(t *testing.T, what string, s, like *pgtest.Server) {
	t.Helper()
	want := like.MustSQL(t, "postgres", logDigest)[0][0]
	eventually(t, what+" has "+want, func() (bool, string) {
		got, err := s.Value(t.Context(), "postgres", logDigest)
		return got == want, fmt.Sprintf("%q, error %v; log: %s", got, err, s.LogTail())
	})
}

// stallWALSenders stops the walsenders of a server that meet a condition. Only Kill9 ends such a server.
func stallWALSenders(t *testing.T, s *pgtest.Server, where string) {
	t.Helper()
	for _, row := range s.MustSQL(t, "postgres", "select pid from pg_stat_replication where "+where) {
		var pid int
		if _, err := fmt.Sscan(row[0], &pid); err != nil {
			t.Fatal(err)
		}
		if err := syscall.Kill(pid, syscall.SIGSTOP); err != nil && err != syscall.ESRCH {
			t.Fatal(err)
		}
	}
}

// finishSegment ends the current segment of a primary, and returns its name.
func finishSegment(t *testing.T, s *pgtest.Server) string {
	t.Helper()
	return s.MustSQL(t, "postgres", "select txid_current()", "select pg_walfile_name(pg_switch_wal())")[1][0]
}

// waitArchived waits until the archiver of a primary has nothing left to do. It must never have failed.
func waitArchived(t *testing.T, s *pgtest.Server) {
	t.Helper()
	eventually(t, "all WAL is archived", func() (bool, string) {
		got, err := s.Value(t.Context(), "postgres",
			"select count(*) + (select failed_count from pg_stat_archiver) from pg_ls_archive_statusdir() where name like '%.ready'")
		return got == "0", fmt.Sprintf("%s waiting or failed, error %v; log: %s", got, err, s.LogTail())
	})
}

func fetchCommand(servers string) string {
	return fmt.Sprintf(`%s wal fetch --server %s --wait 20s %%f "%%p"`, everpage, servers)
}

func copyCommand(dir string) string { return fmt.Sprintf(`cp "%s/%%f" "%%p"`, dir) }

// recoverBackup recovers a copy of a base backup until it opens, and returns its logDigest. If the server ends instead, the
// error has its log.
func recoverBackup(t *testing.T, base string, settings map[string]string) (string, error) {
	t.Helper()
	work := t.TempDir()
	defer os.RemoveAll(work)
	dir := filepath.Join(work, "recovered")
	if out, err := exec.Command("cp", "-a", base, dir).CombinedOutput(); err != nil {
		t.Fatalf("%s: %v", out, err)
	}
	noError(t, os.WriteFile(filepath.Join(dir, "recovery.signal"), nil, 0o600))
	// Without hot standby it accepts connections only once it has opened.
	s, err := openDirectory(t, dir, 0, pgtest.Merge(map[string]string{"archive_mode": "off", "synchronous_standby_names": "", "hot_standby": "off"}, settings))
	if err != nil {
		return "", err
	}
	defer s.Close()
	return s.Value(t.Context(), "postgres", logDigest)
}

// walReceiver runs pg_receivewal, and starts it again whenever it ends.
type walReceiver struct {
	dir  string
	stop func()

	mu     sync.Mutex
	errors []string
}

func startWALReceiver(t *testing.T, tools *pgtest.Server, conninfo string) *walReceiver {
	t.Helper()
	ctx, cancel := context.WithCancel(t.Context())
	var running sync.WaitGroup
	r := &walReceiver{dir: sharedDirectory(t), stop: func() { cancel(); running.Wait() }}
	t.Cleanup(r.stop)
	running.Go(func() {
		for ctx.Err() == nil {
			if _, err := tools.Client(ctx, "pg_receivewal", "--no-loop", "--no-sync", "-D", r.dir, "-d", conninfo); err != nil && ctx.Err() == nil {
				r.mu.Lock()
				r.errors = append(r.errors, err.Error())
				r.mu.Unlock()
			}
			select {
			case <-ctx.Done():
			case <-time.After(300 * time.Millisecond):
			}
		}
	})
	eventually(t, "pg_receivewal streams", func() (bool, string) {
		files, _ := filepath.Glob(filepath.Join(r.dir, "*.partial"))
		return len(files) > 0, r.log()
	})
	return r
}

// log has the errors with which pg_receivewal has ended so far.
func (r *walReceiver) log() string {
	r.mu.Lock()
	defer r.mu.Unlock()
	return strings.Join(r.errors, "\n")
}

// has reports whether a segment is complete, and then lets servers read all files.
func (r *walReceiver) has(segment string) bool {
	if _, err := os.Stat(filepath.Join(r.dir, segment)); err != nil {
		return false
	}
	files, _ := filepath.Glob(filepath.Join(r.dir, "*"))
	for _, f := range files {
		_ = os.Chmod(f, 0o644) // a partial one may have been renamed
	}
	return true
}

func streamerConninfo(port int) string {
	return fmt.Sprintf("host=127.0.0.1 port=%d user=streamer password=secret", port)
}
