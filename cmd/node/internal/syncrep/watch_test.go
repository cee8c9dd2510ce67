package syncrep

import (
	"context"
	"errors"
	"log/slog"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"everpage/wal/stream"
)

// Values of fakeServer.setting that stand for a failure.
const (
	refusing = "refusing"
	frozen   = "frozen"
	crowded  = "crowded"
)

type fakeServer struct {
	setting        atomic.Pointer[string]
	sessions, open atomic.Int64
}

func (s *fakeServer) connect(context.Context) (Session, error) {
	s.sessions.Add(1)
	s.open.Add(1)
	return s, nil
}

func (s *fakeServer) Close() { s.open.Add(-1) }

func (s *fakeServer) CheckPolling(context.Context) error {
	if *s.setting.Load() == crowded {
		return errors.New("too few connections")
	}
	return nil
}

func (s *fakeServer) SynchronousNames(ctx context.Context, _ stream.ServerIdentity) (string, error) {
	switch setting := *s.setting.Load(); setting {
	case refusing:
		return "", errors.New("refused")
	case frozen:
		<-ctx.Done()
		return "", ctx.Err()
	default:
		return setting, nil
	}
}

func TestWatch(t *testing.T) {
	const batch = 50 * time.Millisecond
	const all = int(time.Minute / batch)
	for setting, want := range map[string]struct{ least, most, sessions int }{
		"other":                {all, all, 16},
		"NODE1":                {0, 1, 3},
		"*":                    {0, 1, 3},
		"ANY 1 (other, node1)": {0, 1, 3},
		"other, node1":         {0, 1, 3},
		refusing:               {0, 1, 8},
		crowded:                {0, int(sessionLasts/batch) + 2, 9},
		frozen:                 {0, 5, 8},
	} {
		synctest.Test(t, func(t *testing.T) {
			server := &fakeServer{}
			server.setting.Store(new(""))
			w := NewWatch("node1", stream.ServerIdentity{}, server.connect, slog.New(slog.DiscardHandler))
			if w.Asynchronous() {
				t.Error("asynchronous before the setting was read")
			}
			go w.Run(t.Context())
			synctest.Wait()
			server.setting.Store(&setting)
			batches := 0
			for range all {
				if w.Asynchronous() {
					batches++
				}
				time.Sleep(batch)
			}
			if sessions := int(server.sessions.Load()); batches < want.least || batches > want.most || sessions > want.sessions+1 {
				t.Errorf("%s: %d batches and %d sessions in a minute, want %+v", setting, batches, sessions, want)
			}
			time.Sleep(10 * time.Minute)
			if server.open.Load() != 0 {
				t.Errorf("%s: a session is open at rest", setting)
			}
		})
	}
}
