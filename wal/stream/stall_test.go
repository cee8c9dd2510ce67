package stream_test

import (
	"errors"
	"strconv"
	"syscall"
	"testing"
	"time"

	"everpage/wal/stream"
)

// A walsender that stops in the middle of a base backup still answers TCP keepalives.
func TestBackupGivesUpOnStalledServer(t *testing.T) {
	t.Parallel()
	s := startServer(t, 15, nil)
	o := stream.BackupOptions{StallTimeout: time.Second, Begin: func(stream.BackupStart) error {
		pid, err := strconv.Atoi(s.MustSQL(t, "postgres", "select pid from pg_stat_replication")[0][0])
		if err != nil {
			return err
		}
		t.Cleanup(func() { _ = syscall.Kill(pid, syscall.SIGCONT) })
		return syscall.Kill(pid, syscall.SIGSTOP)
	}}
	c := connect(t, s.ConnString("postgres"), stream.Replication)
	_, err := stream.Backup(t.Context(), c, o, func(stream.BackupFile) error { return nil })
	if !errors.Is(err, stream.ErrSilent) || !stream.Passing(err) {
		t.Fatalf("got %v, want an error that is retried", err)
	}
}
