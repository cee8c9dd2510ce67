package stream_test

import (
	"sync"
	"sync/atomic"
	"testing"

	"everpage/deploy/test/pgtest"
)

func TestSlowFlushOutlastsSenderTimeout_Slow(t *testing.T) {
	t.Parallel()
	s := pgtest.New(t, pgtest.Config{Settings: map[string]string{"wal_sender_timeout": "5s"}})
	server, sink := setup(t, s, "slow")
	var slow atomic.Bool
	disk := make(chan struct{})
	release := sync.OnceFunc(func() { close(disk) })
	defer release()
	sink.onFlush = func() error {
		if slow.Load() {
			<-disk
		}
		return nil
	}
	f := follow(t, options(t, s, server, "slow"), sink)
	s.MustSQL(t, "postgres", "create table t ()")
	sink.wait(t, currentLSN(t, s))

	slow.Store(true)
	s.MustSQL(t, "postgres", "insert into t default values")
	afterTimeout := s.MustSQL(t, "postgres", "select now() + '5.5 s'")[0][0]
	eventually(t, "the receiver still reports after the timeout", func() bool {
		rows := s.MustSQL(t, "postgres", "select reply_time > '"+afterTimeout+"' from pg_stat_replication, pg_sleep(0.2)")
		if len(rows) == 0 {
			t.Fatal("the server has dropped the connection")
		}
		return rows[0][0] == "t"
	})
	release()
	sink.wait(t, currentLSN(t, s))
	f.stop(t)
}
