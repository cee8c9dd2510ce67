//go:build long

package e2e

import (
	"context"
	"fmt"
	"os"
	"path/filepath"
	"strconv"
	"sync"
	"time"

	"github.com/jackc/pgx/v5"

	"everpage/deploy/test/pgtest"
	"everpage/wal/retry"
)

// This file has the primary of TestYearOfOperation, its load and its events.

// yearKeptSegments is the primary's wal_keep_size.
const yearKeptSegments = 8

// steadyLoad commits small transactions throughout the events, on whichever server has the primary's address.
type steadyLoad struct {
	uri   string
	pause sync.Mutex // held during a transaction
}

func (l *steadyLoad) run(ctx context.Context) {
	for retry.Sleep(ctx, 100*time.Millisecond) == nil {
		conn, err := pgx.Connect(ctx, l.uri)
		if err != nil {
			continue
		}
		for err == nil && retry.Sleep(ctx, 100*time.Millisecond) == nil {
			l.pause.Lock()
			_, err = conn.Exec(ctx, "update counter set n = n + 1")
			l.pause.Unlock()
		}
		conn.Close(ctx)
	}
}

func (o *operation) startPrimary() {
	port := freePort(o.t) // for all servers that become the primary
	o.primary = smallSegmentPrimary(o.t, port, map[string]string{
		"wal_keep_size": fmt.Sprint(yearKeptSegments, "MB"), "max_wal_size": "64MB", "wal_recycle": "off", "max_replication_slots": "30",
	})
	o.sql("update pg_database set datistemplate = false", "drop database template0", "drop database template1", // two thirds of the pages
		"create table counter as select 0 n",
		"create table orders (id serial primary key, note text)",
		"insert into orders (note) select md5(i::text) from generate_series(1, 2000) i")

	o.load = &steadyLoad{uri: o.primary.URI("postgres")}
	var running sync.WaitGroup
	running.Go(func() { o.load.run(o.t.Context()) })
	o.t.Cleanup(running.Wait)
}

func (o *operation) sql(statements ...string) {
	o.t.Helper()
	o.primary.MustSQL(o.t, "postgres", statements...)
}

func (o *operation) value(query string) string {
	o.t.Helper()
	return o.primary.MustSQL(o.t, "postgres", query)[0][0]
}

func (o *operation) timeline() uint32 {
	timeline, err := strconv.ParseUint(o.value("select left(pg_walfile_name(pg_current_wal_lsn()), 8)"), 16, 32)
	noError(o.t, err)
	return uint32(timeline)
}

// work changes rows and relation files in a new WAL segment, and records the result.
func (o *operation) work() *recordedMoment {
	finishSegment(o.t, o.primary)
	o.sql(fmt.Sprintf("update orders set note = md5(note) where id %% 5 = %d", o.rng.IntN(5)),
		"delete from orders where id in (select id from orders order by note limit 100)",
		fmt.Sprintf("insert into orders (note) select md5(i || ' %d') from generate_series(1, 100) i", o.rng.Int()),
		oneOf(o.rng, "vacuum orders", "vacuum full orders", "checkpoint",
			"truncate log; insert into log select * from orders order by note limit 300",
			"drop table if exists report; create table report as select * from orders order by note limit 300"))
	return o.record()
}

// switchOver moves the primary to the next timeline without losing a commit.
func (o *operation) switchOver() {
	noError(o.t, o.primary.Stop(o.t.Context(), pgtest.Fast))
	noError(o.t, o.primary.MakeStandby())
	noError(o.t, o.primary.StartAgain(o.t.Context()))
	o.sql("select pg_promote()")
}

// failOver promotes a standby that lacks the slots and the last commits. Those stay readable on the old lineage.
func (o *operation) failOver() {
	standby := o.newPath("standby")
	fork := flushed(o.t, o.primary)
	noError(o.t, o.primary.Stop(o.t.Context(), pgtest.Fast))
	noError(o.t, o.primary.CopyCold(standby))
	noError(o.t, o.primary.StartAgain(o.t.Context()))
	slots := filepath.Join(standby, "pg_replslot")
	noError(o.t, os.RemoveAll(slots))
	noError(o.t, os.Mkdir(slots, 0o700))
	noError(o.t, os.WriteFile(filepath.Join(standby, "standby.signal"), nil, 0o600))

	lost := o.work()
	if o.rng.IntN(2) == 0 {
		o.keep(lost)
	}
	o.forkAt(fork)
	o.replacePrimary(standby)
	o.sql("select pg_promote()")
}

// replacePrimary destroys the primary, and starts a data directory at its address.
func (o *operation) replacePrimary(dir string) {
	noError(o.t, o.primary.Close())
	noError(o.t, os.RemoveAll(o.primary.DataDir()))
	next, err := openDirectory(o.t, dir, o.primary.Port(), nil)
	noError(o.t, err)
	o.primary = next
}

// setPrimaryBack restores a retained moment in place, which may be on a lineage that the primary has left.
func (o *operation) setPrimaryBack() {
	o.work()
	var retained []*recordedMoment
	for _, m := range o.moments {
		if !m.kept { // a point below the horizon would need a new history
			retained = append(retained, m)
		}
	}
	m := oneOf(o.rng, retained...)
	n := o.anyNode()
	o.restoreInPlace(n, m, o.targetOf(n, m)...)
}

// restoreInPlace replaces the primary by a restore at a target, which must have the rows of a moment.
func (o *operation) restoreInPlace(n *operatedNode, m *recordedMoment, target ...string) {
	o.logf("restoring %s in place", m)
	dir := o.newPath("restored")
	n.Must(o.t, append([]string{"restore", dir, "--in-place"}, target...)...)
	o.load.pause.Lock()
	defer o.load.pause.Unlock()
	o.forkAt(m.lsn)
	o.replacePrimary(dir)
	o.checkRows(o.primary.URI("postgres"), m)
}

// jumpPrimaryClock commits and collects under a wrong clock. That must not expire anything, and times after the
// correction must mean their moments.
func (o *operation) jumpPrimaryClock() {
	o.setPolicy(yearPolicyByTime)
	noError(o.t, o.primary.ShiftClock(o.t.Context(), o.drawClockOffset()))
	o.work()
	o.awaitClockWarning("primary")
	o.collect()
	noError(o.t, o.primary.ShiftClock(o.t.Context(), 0))
	m := o.work()
	o.checkClone(o.anyNode(), m, "--time", m.time)
}

func (o *operation) drawClockOffset() time.Duration {
	offset := oneOf[time.Duration](o.rng, -365, -1, 1, 365) * 24 * time.Hour
	o.logf("the clock jumps by %s", offset)
	return offset
}
