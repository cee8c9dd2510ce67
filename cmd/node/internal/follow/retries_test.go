package follow

import (
	"errors"
	"testing"
	"time"

	"everpage/wal/stream"
)

func TestBaseBackupsThatFail(t *testing.T) {
	t.Parallel()
	var x retries
	backup, refused := failedBackup{errors.New("no such file")}, stream.ErrPassword
	want := []struct {
		err   error
		took  time.Duration
		state string
		wait  time.Duration
	}{
		{backup, 0, stateWaiting, time.Second},
		{backup, time.Hour, StateStopped, time.Hour}, // the delay is at least the backup's duration
		{backup, 0, StateStopped, 30 * time.Second},
		{backup, 0, StateStopped, never},
		{refused, 0, StateStopped, slowWait}, // a failed login is cheap
	}
	for i, w := range want {
		x.wait = maxWait
		if n := x.afterPersistent(w.err, w.took); n.state != w.state || n.wait != w.wait {
			t.Errorf("failure %d: %+v, want %s and %s", i+1, n, w.state, w.wait)
		}
	}
}
