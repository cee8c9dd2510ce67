package stream_test

import (
	"errors"
	"strings"
	"testing"

	"everpage/wal/stream"
)

// The server checks the range of MAX_RATE, which shows that the value reaches it. The syntax changed in 15.
func TestBackupMaxRate(t *testing.T) {
	for _, major := range []int{14, 15} {
		t.Run(name(major), func(t *testing.T) {
			t.Parallel()
			s, begun := startServer(t, major, nil), errors.New("the backup has begun")
			backup := func(rate int) error {
				o := stream.BackupOptions{MaxRate: rate, Begin: func(stream.BackupStart) error { return begun }}
				_, err := stream.Backup(t.Context(), connect(t, s.ConnString("postgres"), stream.Replication), o, nil)
				return err
			}
			if err := backup(31); err == nil || !strings.Contains(err.Error(), `31 is outside the valid range for parameter "MAX_RATE"`) {
				t.Errorf("31 kB/s: %v", err)
			}
			if err := backup(1 << 20); !errors.Is(err, begun) {
				t.Errorf("1 GB/s: %v", err)
			}
		})
	}
}
