// Package recording records the WAL of a few statements, for the tests of packages that read history. A node inside the
// test's process ingests it, so these tests need neither the everpage binary nor FUSE.
package recording

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"os"
	"path/filepath"
	"strconv"
	"testing"
	"time"

	"github.com/jackc/pgx/v5/pgconn"

	"everpage/cmd/node"
	"everpage/deploy/test/pgtest"
	"everpage/pageapi"
	"everpage/pageapi/datadir"
	pb "everpage/pageapi/pagepb/everpage/v1"
	"everpage/wal/pg"
)

// Database is the database in which all statements run.
const Database = "postgres"

// Recording is the history of a new server. It lasts until the end of the test.
type Recording struct {
	Primary *pgtest.Server
	Pages   *pageapi.Client
	Start   pageapi.Position // after the setup
	Metrics string           // the URL of the node's metrics

	t       *testing.T
	release string
}

// Commit is a recorded transaction, and a position just after it.
type Commit struct {
	XID pg.TransactionID
	pageapi.Position
}

// New runs the setup statements, which become part of the base backup, and starts recording.
func New(t *testing.T, setup ...string) *Recording {
	return NewOf(t, pgtest.DefaultMajor, "", setup...)
}

// NewOf is New for a major version and release, as in pgtest.Config.
func NewOf(t *testing.T, major int, release string, setup ...string) *Recording {
	r := &Recording{t: t, release: release, Primary: pgtest.New(t, pgtest.Config{Major: major, Release: release, Settings: map[string]string{"autovacuum": "off"}})}
	r.Primary.MustSQL(t, Database, setup...)
	var err error
	r.Pages, err = pageapi.NewClient([]string{r.startNode()})
	r.check(err)
	t.Cleanup(func() { r.Pages.Close() })
	ctx, cancel := context.WithTimeout(t.Context(), 2*time.Minute)
	defer cancel()
	admin, _, err := r.Pages.Admin(ctx)
	r.check(err)
	_, err = admin.Attach(ctx, &pb.AttachRequest{Conninfo: r.Primary.URI(Database)})
	r.check(err)
	for range time.Tick(20 * time.Millisecond) {
		status, err := admin.Status(ctx, &pb.StatusRequest{})
		r.check(err)
		if f := status.Follow; f.ConsistentLsn != 0 && f.ReadableLsn >= f.ConsistentLsn {
			break
		}
	}
	r.Start = r.Commit("select pg_logical_emit_message(true, 'recording', 'start')").Position
	return r
}

func (r *Recording) startNode() (address string) {
	port, err := pgtest.HoldPort("127.0.0.1")
	r.check(err)
	http, err := pgtest.HoldPort("127.0.0.1")
	r.check(err)
	c := node.Defaults()
	c.HTTP = fmt.Sprint("127.0.0.1:", http.Number)
	r.Metrics = "http://" + c.HTTP + "/metrics"
	c.Listen, c.Raft, c.Gossip = fmt.Sprint("127.0.0.1:", port.Number), "127.0.0.1:0", "127.0.0.1:0"
	c.Data, c.Logger = r.t.TempDir(), slog.New(slog.DiscardHandler)
	up, done := make(chan struct{}), make(chan error)
	go func() {
		done <- node.Run(r.t.Context(), c, func(ctx context.Context, _ node.Running) error {
			close(up)
			<-ctx.Done()
			return nil
		})
	}()
	select {
	case <-up:
	case err := <-done:
		r.t.Fatalf("could not start the node: %v", err)
	}
	r.t.Cleanup(func() { <-done; port.Release(); http.Release() })
	return c.Listen
}

func (r *Recording) check(err error) {
	r.t.Helper()
	if err != nil {
		r.t.Fatal(err)
	}
}

// Commit runs statements in one transaction, and returns when the commit is readable.
func (r *Recording) Commit(sql string) Commit {
	r.t.Helper()
	rows := r.Primary.MustSQL(r.t, Database, "begin", "select txid_current()", sql, "commit", "select pg_current_wal_flush_lsn()")
	xid, err := strconv.ParseUint(rows[0][0], 10, 32)
	r.check(err)
	lsn, err := pg.ParseLSN(rows[len(rows)-1][0])
	r.check(err)
	at := pageapi.Position{Branch: 1, LSN: lsn}
	_, err = r.Pages.State(r.t.Context(), at)
	r.check(err)
	return Commit{pg.TransactionID(xid), at}
}

// Clone runs fn on a stock server that is restored as of a position. Calls may run concurrently.
func (r *Recording) Clone(ctx context.Context, at pageapi.Position, fn func(*pgconn.Config) error) (err error) {
	snapshot, err := r.Pages.Snapshot(ctx, at)
	if err != nil {
		return err
	}
	tree, err := r.Pages.PlanDirectory(ctx, snapshot, datadir.Options{}, 0)
	if err != nil {
		return err
	}
	dir := filepath.Join(r.t.TempDir(), "data")
	defer func() { err = errors.Join(err, os.RemoveAll(dir)) }() // a test may take hundreds
	if err := datadir.Write(ctx, tree, dir, datadir.WriteOptions{Unsynced: true}); err != nil {
		return err
	}
	s, err := pgtest.Open(ctx, dir, pgtest.Config{Major: r.Primary.Major(), Release: r.release, Dir: dir + ".server"})
	if err != nil {
		return err
	}
	defer func() { err = errors.Join(err, s.Close()) }()
	config, err := pgconn.ParseConfig(s.URI(Database))
	if err != nil {
		return err
	}
	return fn(config)
}
