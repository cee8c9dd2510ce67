// Package clonetest kills what a clone consists of, and takes the power from its disk, while clients write to it. Nothing that was committed may be lost, no
// answer may be wrong, and no statement may hang.
package clonetest

import (
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"os"
	"path/filepath"
	"strings"
	"sync"
	"time"

	"everpage/cmd/compute/clone"
	"everpage/deploy/test/internal/ledger"
	"everpage/deploy/test/nodetest"
	"everpage/deploy/test/pgtest"
)

// Options say what is done.
type Options struct {
	Binary string // of everpage, made by nodetest.Build
	Major  int
	Dir    string // for all but the clones
	Seed   uint64
	Faults int
	Note   func(format string, args ...any) // told of each fault; nil: nobody
}

// Result tells what was survived.
type Result struct {
	Faults  map[string]int
	Commits int           // acknowledged, none of them lost
	Longest time.Duration // of any statement
}

// endsWithin bounds every statement, whatever happens to the clone meanwhile.
const endsWithin = 30 * time.Second

// run is a clone under load.
type run struct {
	Options
	random *rand.Rand
	node   *nodetest.Node
	disk   *Disk
	clones *nodetest.Clones
	uri    string
	facts  string // digest of what nobody changes
	load   *load
	ledger ledger.Ledger
	result Result
}

// name is the clone's.
const name = "a"

// faults are all that can happen, by name.
var faults = map[string]func(r *run, ctx context.Context) error{
	"mount":  func(r *run, _ context.Context) error { return r.kill(true, false) },
	"server": func(r *run, _ context.Context) error { return r.kill(false, true) },
	"node":   func(r *run, ctx context.Context) error { return r.killNode(ctx) },
	"all": func(r *run, ctx context.Context) error {
		return errors.Join(r.kill(true, true), r.killNode(ctx))
	},
	"power": func(r *run, ctx context.Context) error { return r.losePower(ctx) },
}

// order is that of faults, which a map has not.
var order = []string{"power", "all", "server", "mount", "node"}

// Run makes a primary, a node and a clone, and one fault after another.
func Run(ctx context.Context, o Options) (res *Result, err error) {
	r := &run{Options: o, random: rand.New(rand.NewPCG(o.Seed, uint64(o.Major))), result: Result{Faults: map[string]int{}}}
	if r.Note == nil {
		r.Note = func(string, ...any) {}
	}
	if err := os.MkdirAll(o.Dir, 0o755); err != nil {
		return nil, err
	}
	if err := r.makeNode(ctx); err != nil {
		return nil, err
	}
	defer r.node.Kill9()
	home, err := os.MkdirTemp("/tmp", "evc") // a socket's path is short
	if err != nil {
		return nil, err
	}
	defer func() { err = errors.Join(err, os.Remove(home)) }()
	if r.disk, err = NewDisk(ctx, o.Dir, home, diskBytes); err != nil {
		return nil, err
	}
	defer func() {
		err = errors.Join(err, r.disk.killAll(), r.disk.Unmount(context.WithoutCancel(ctx)), os.Remove(r.disk.image)) // after a failure processes may be left
	}()
	if r.clones, err = nodetest.StartClonesIn(home, r.node); err != nil {
		return nil, err
	}
	defer func() { err = errors.Join(err, r.clones.Close()) }()
	if err := r.underLoad(ctx); err != nil {
		return nil, fmt.Errorf("seed %d: %w", o.Seed, err)
	}
	return &r.result, nil
}

// makeNode makes a node that has followed a primary, which is gone by now.
func (r *run) makeNode(ctx context.Context) error {
	primary, err := pgtest.Start(ctx, pgtest.Config{Major: r.Major, Dir: filepath.Join(r.Dir, "primary"), Settings: map[string]string{"autovacuum": "off"}})
	if err != nil {
		return err
	}
	if r.node, err = nodetest.Start(ctx, nodetest.Config{Binary: r.Binary, Data: filepath.Join(r.Dir, "node")}); err != nil {
		return errors.Join(err, primary.Close())
	}
	follow := func() error {
		if _, err := primary.Pgbench(ctx, "-i", "-q", "-s", "2", "postgres"); err != nil {
			return err
		}
		if _, err := primary.SQL(ctx, "postgres", "create table facts as select i, md5(i::text) v from generate_series(1, 100000) i", ledger.CreateTable); err != nil {
			return err
		}
		if r.facts, err = primary.Value(ctx, "postgres", factsQuery); err != nil {
			return err
		}
		if got := r.node.Run(ctx, "attach", primary.URI("postgres"), "--wait", "--quiet"); got.Code != 0 {
			return fmt.Errorf("attach: %s", got.Stderr)
		}
		return nil
	}
	if err := errors.Join(follow(), primary.Close()); err != nil {
		r.node.Kill9()
		return err
	}
	return os.RemoveAll(primary.DataDir())
}

const factsQuery = "select md5(string_agg(v, '' order by i)) from facts"

// underLoad makes the faults while clients write, and checks all after each.
func (r *run) underLoad(ctx context.Context) error {
	bin, err := pgtest.Fetch(ctx, r.Major)
	if err != nil {
		return err
	}
	made, err := r.clones.Create(ctx, name, "--pg-bin", bin)
	if err != nil {
		return err
	}
	r.uri = made.URI
	if _, err := query(ctx, r.uri, "create extension amcheck"); err != nil {
		return err
	}
	for i := range r.Faults {
		fault := order[i%len(order)]
		r.load = startLoad(ctx, r.uri, &r.ledger, r.random.Uint64())
		time.Sleep(time.Duration(r.random.IntN(1500)) * time.Millisecond) // the fault comes at a random moment
		began := time.Now()
		if err := faults[fault](r, ctx); err != nil {
			return errors.Join(fmt.Errorf("fault %s: %w", fault, err), r.load.end())
		}
		err := errors.Join(r.answers(ctx), r.load.end())
		r.result.Commits, r.result.Longest = r.ledger.Len(), max(r.result.Longest, r.load.longest)
		if err := errors.Join(err, r.check(ctx)); err != nil {
			return fmt.Errorf("after fault %d, %s: %w", i+1, fault, err)
		}
		r.result.Faults[fault]++
		r.Note("fault=%s commits=%d back=%.1fs longest=%.1fs", fault, r.result.Commits, time.Since(began).Seconds(), r.load.longest.Seconds())
	}
	return nil
}

// answers waits until the clone takes writes again.
func (r *run) answers(ctx context.Context) error {
	return eventually("the clone answers again", func() error {
		_, err := query(ctx, r.uri, "create table if not exists back ()")
		return err
	})
}

// check holds the clone against what was acknowledged, and against itself.
func (r *run) check(ctx context.Context) error {
	for _, c := range []struct{ sql, want string }{
		{factsQuery, r.facts},
		{`select (select sum(abalance) from pgbench_accounts) = (select sum(tbalance) from pgbench_tellers) and
			(select sum(tbalance) from pgbench_tellers) = (select sum(bbalance) from pgbench_branches) and
			(select sum(bbalance) from pgbench_branches) = (select coalesce(sum(delta), 0) from pgbench_history)`, "t"},
		{`select count(bt_index_check(indexrelid, true)) > 0 from pg_index join pg_class i on i.oid = indexrelid join pg_am a on a.oid = relam
			where amname = 'btree' and relpersistence = 'p' and indisvalid`, "t"},
	} {
		var got string
		// An error is no answer: a server may have answered once more before its mount's end reached it.
		err := eventually("the clone answers", func() (err error) { got, err = query(ctx, r.uri, c.sql); return err })
		if err != nil || got != c.want {
			return fmt.Errorf("%s: %q, want %q; error: %v", c.sql, got, c.want, err)
		}
	}
	var rows ledger.Rows
	if err := eventually("the clone answers", func() (err error) {
		ctx, cancel := context.WithTimeout(ctx, 2*endsWithin)
		defer cancel()
		rows, err = ledger.Read(ctx, r.uri, ledger.SelectRows)
		return err
	}); err != nil {
		return err
	}
	if lost := rows.Missing(r.ledger.Commits()); len(lost) > 0 {
		return fmt.Errorf("%d of %d acknowledged commits are lost; the first: %+v", len(lost), r.ledger.Len(), lost[0])
	}
	return nil
}

// kill kills the clone's mount, its server, or both.
func (r *run) kill(mount, server bool) error {
	var m, s int
	if err := eventually("the clone has a mount and a server", func() (err error) {
		if m, s, err = r.clones.Processes(name); err == nil && (m == 0 || s == 0) { // 0 would be all of our own
			err = fmt.Errorf("their process ids are %d and %d", m, s)
		}
		return err
	}); err != nil {
		return err
	}
	var errs []error
	if mount {
		errs = append(errs, kill9(m))
	}
	if server {
		errs = append(errs, kill9(s))
	}
	return errors.Join(errs...)
}

// killNode kills the node and starts it again a moment later.
func (r *run) killNode(ctx context.Context) error {
	r.node.Kill9()
	time.Sleep(time.Duration(r.random.IntN(2000)) * time.Millisecond) // clones do without it for so long
	return r.node.StartAgain(ctx)
}

// losePower takes the power from the clones' disk, ends all processes, and starts the supervisor anew, as a machine
// does that comes back. Another clone is being made at that moment: it is either there afterwards or it is not, and its
// name can be used again.
func (r *run) losePower(ctx context.Context) error {
	creating, stop := context.WithCancel(ctx)
	defer stop()
	var making sync.WaitGroup
	making.Go(func() { _, _ = r.clones.Create(creating, "b") })
	time.Sleep(time.Duration(r.random.IntN(1500)) * time.Millisecond)
	unsynced := filepath.Join(r.disk.dir, "unsynced")
	if err := os.WriteFile(unsynced, []byte("lost"), 0o600); err != nil {
		return err
	}
	acknowledged := r.ledger.Len()
	if err := r.disk.Cut(); err != nil {
		return err
	}
	stop()
	making.Wait()
	if err := r.disk.killAll(); err != nil {
		return err
	}
	_ = r.clones.KillSupervisor() // it is waited for
	if err := r.discardCommitsAfter(ctx, acknowledged); err != nil {
		return err
	}
	if err := errors.Join(r.disk.Unmount(ctx), r.disk.Mount(ctx)); err != nil {
		return err
	}
	if b, err := os.ReadFile(unsynced); err == nil && len(b) > 0 {
		return errors.New("the disk has kept what was never synced: this proves nothing")
	}
	if err := r.clones.Supervise(); err != nil {
		return err
	}
	list, err := r.clones.List(ctx)
	if err != nil {
		return err
	}
	for _, c := range list {
		if c.Name != "b" {
			continue
		}
		if c.State == clone.Running {
			if got, err := query(ctx, c.URI, factsQuery); err != nil || got != r.facts {
				return fmt.Errorf("a clone that was being made has facts %q, want %q; error: %v", got, r.facts, err)
			}
		}
		if got := r.node.Run(ctx, "clone", "rm", "b", "--clones", r.clones.Dir); got.Code != 0 {
			return fmt.Errorf("clone rm b, which was being made: %s", strings.TrimSpace(got.Stderr))
		}
	}
	return nil
}

// discardCommitsAfter keeps the first n commits in the ledger, and restarts the clients. A machine without power
// acknowledges nothing. Here the server outlives its disk for a moment, and ext4 can report success for an fdatasync
// that overlaps its shutdown, although the data is lost.
func (r *run) discardCommitsAfter(ctx context.Context, n int) error {
	if err := r.load.end(); err != nil {
		return err
	}
	r.result.Longest = max(r.result.Longest, r.load.longest)
	r.ledger.DropLast(r.ledger.Len() - n)
	r.load = startLoad(ctx, r.uri, &r.ledger, r.random.Uint64())
	return nil
}
