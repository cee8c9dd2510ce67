package main

import (
	"context"
	"fmt"
	"slices"
	"sync"
	"time"

	"github.com/jackc/pgx/v5"

	"everpage/wal/retry"
)

// load is a client that inserts payments, reconnects after any error, and remembers which commits were confirmed.
type load struct {
	stop func()

	mu        sync.Mutex
	confirmed []int
}

func startLoad(ctx context.Context, url string) *load {
	ctx, cancel := context.WithCancel(ctx)
	var running sync.WaitGroup
	l := &load{stop: func() {
		cancel()
		running.Wait()
	}}
	running.Go(func() {
		for id := 0; retry.Sleep(ctx, 50*time.Millisecond) == nil; {
			id = l.pay(ctx, url, id)
		}
	})
	return l
}

// pay uses one connection for as long as it works. Its argument and its result are the last ID that was tried.
func (l *load) pay(ctx context.Context, url string, id int) int {
	conn, err := pgx.Connect(ctx, url)
	if err != nil {
		return id
	}
	defer conn.Close(ctx)
	for retry.Sleep(ctx, 10*time.Millisecond) == nil {
		id++
		if _, err := conn.Exec(ctx, "INSERT INTO payments VALUES ($1)", id); err != nil {
			break
		}
		l.mu.Lock()
		l.confirmed = append(l.confirmed, id)
		l.mu.Unlock()
	}
	return id
}

func (l *load) commits() []int {
	l.mu.Lock()
	defer l.mu.Unlock()
	return slices.Clone(l.confirmed)
}

// awaitCommits waits until the load has made some more commits.
func (d *demo) awaitCommits() error {
	const more = 20
	want := len(d.load.commits()) + more
	return d.eventually(func() error {
		if got := len(d.load.commits()); got < want {
			return fmt.Errorf("the load has stopped after %d commits", got)
		}
		return nil
	})
}

// countCommits ends the load, and fails unless the database has all that it has confirmed.
func (d *demo) countCommits() error {
	d.load.stop()
	conn, err := pgx.Connect(d.ctx, d.url)
	if err != nil {
		return err
	}
	defer conn.Close(d.ctx)
	confirmed := d.load.commits()
	var found int
	if err := conn.QueryRow(d.ctx, "SELECT count(*) FROM payments WHERE id = ANY ($1)", confirmed).Scan(&found); err != nil {
		return err
	}
	fmt.Printf("  The client had %d commits confirmed, and the database has %d of them.\n", len(confirmed), found)
	if found != len(confirmed) {
		return fmt.Errorf("%d confirmed commits are lost", len(confirmed)-found)
	}
	return nil
}
