package stream_test

import (
	"context"
	"fmt"
	"slices"
	"sync/atomic"
	"testing"

	"everpage/deploy/test/pgtest"
	"everpage/wal/pg"
)

// manualPacer always batches, and for as long as the test wants.
type manualPacer struct {
	waiting atomic.Bool
	end     chan struct{}
}

func (p *manualPacer) Allow() bool { return false }

func (p *manualPacer) Wait(ctx context.Context) {
	p.waiting.Store(true)
	defer p.waiting.Store(false)
	select {
	case <-ctx.Done():
	case <-p.end:
	}
}

func TestBatches_Slow(t *testing.T) {
	t.Parallel()
	s := pgtest.New(t, pgtest.Config{Settings: keepWAL, HBA: []string{"host all,replication r 127.0.0.1/32 trust"}})
	s.MustSQL(t, "postgres", "create role r login replication", "create table t (a int) with (autovacuum_enabled = off)")
	enableTLS(t, s)
	for _, sslmode := range []string{"disable", "require"} {
		t.Run(sslmode, func(t *testing.T) { testBatches(t, s, sslmode) })
	}
}

func testBatches(t *testing.T, s *pgtest.Server, sslmode string) {
	server, sink := setup(t, s, sslmode)
	var appends, flushes atomic.Int64
	sink.onAppend = func() error { appends.Add(1); return nil }
	sink.onFlush = func() error { flushes.Add(1); return nil }
	pacer := &manualPacer{end: make(chan struct{})}
	o := options(t, s, server, sslmode)
	o.Conninfo = fmt.Sprintf("host=127.0.0.1 port=%d user=r sslmode=%s", s.Port(), sslmode)
	o.Name = sslmode
	o.Pacer = pacer
	f := follow(t, o, sink)

	const insert = "insert into t values (1)"
	// sender reports whether a condition holds for the receiver's row of pg_stat_replication.
	sender := func(condition string) bool {
		return len(s.MustSQL(t, "postgres", "select 1 from pg_stat_replication join pg_stat_activity using (pid, application_name) "+
			"where application_name = '"+sslmode+"' and "+condition)) == 1
	}
	// batch sends 50 commits into a batch, and returns their end.
	batch := func() pg.LSN {
		eventually(t, "a batch begins", func() bool {
			s.MustSQL(t, "postgres", insert)
			return pacer.waiting.Load() && sender("flush_lsn is not null")
		})
		appends.Store(0)
		flushes.Store(0)
		s.MustSQL(t, "postgres", slices.Repeat([]string{insert}, 50)...)
		end := currentLSN(t, s)
		eventually(t, "the commits are sent", func() bool { return sender(fmt.Sprintf("sent_lsn >= '%s'", end)) })
		eventually(t, "the sender rests", func() bool { return sender("wait_event = 'WalSenderMain'") })
		if !sender(fmt.Sprintf("write_lsn < '%s'", end)) {
			t.Error("a batch was acknowledged before its end")
		}
		return end
	}

	end := batch()
	pacer.end <- struct{}{}
	sink.wait(t, end)
	if appends.Load() != 1 || flushes.Load() > 2 { // the flusher may have had one left from catching up
		t.Errorf("a batch took %d appends and %d flushes", appends.Load(), flushes.Load())
	}

	end = batch()
	f.stop(t)
	if sink.end() < end {
		t.Errorf("a receiver that stopped kept the WAL up to %s, but had it up to %s", sink.end(), end)
	}

	f = follow(t, o, sink)
	end = batch()
	s.MustSQL(t, "postgres", "alter role r nologin", "select pg_terminate_backend(pid) from pg_stat_replication")
	sink.wait(t, end) // the end of the connection ends the batch, and loses nothing
	s.MustSQL(t, "postgres", "alter role r login")

	batch()
	s.MustSQL(t, "postgres", "select pg_logical_emit_message(true, 'bulk', repeat('x', 12 << 20))")
	end = currentLSN(t, s) - 1<<20
	sink.wait(t, end) // a full batch does not wait
	sink.equal(t, s, server.SegmentSize, end)
	f.stop(t)
}
