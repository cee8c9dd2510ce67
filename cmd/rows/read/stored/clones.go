package stored

import (
	"context"
	"errors"
	"fmt"
	"sync"

	"github.com/jackc/pgx/v5/pgconn"

	"everpage/pageapi"
	"everpage/wal/pg"
)

// This file keeps private clones running. A clone lasts as long as the function that runs on it, so each has a goroutine
// whose function waits for Close.

// CloneFunc runs fn on a private clone at a position, as clone.Pool.Once does. Calls may run concurrently.
type CloneFunc = func(ctx context.Context, at pageapi.Position, fn func(*pgconn.Config) error) error

// Clones are private clones of one lineage, at most one for each LSN. They are for one goroutine.
type Clones struct {
	Clone  CloneFunc // if nil, every Start fails
	Branch uint32
	Err    error // set once a clone has failed to start; every later Start returns it

	all     map[pg.LSN]*clone
	running sync.WaitGroup
}

type clone struct {
	config         *pgconn.Config
	ready, release chan struct{} // closed when it runs or has failed to start, and when it is to stop
	err            error         // of its start if config is nil, else of its removal
}

// Len returns the number of clones that have been launched.
func (c *Clones) Len() int { return len(c.all) }

// Launch begins to start the clone at an LSN, unless that was done before.
func (c *Clones) Launch(ctx context.Context, lsn pg.LSN) {
	if c.all[lsn] != nil {
		return
	}
	if c.all == nil {
		c.all = map[pg.LSN]*clone{}
	}
	k := &clone{ready: make(chan struct{}), release: make(chan struct{})}
	c.all[lsn] = k
	if c.Clone == nil {
		k.err = errors.New("this operation reads only pages")
		close(k.ready)
		return
	}
	c.running.Go(func() {
		k.err = c.Clone(ctx, pageapi.Position{Branch: c.Branch, LSN: lsn}, func(config *pgconn.Config) error {
			k.config = config
			close(k.ready)
			<-k.release
			return nil
		})
		if k.config == nil {
			close(k.ready)
		}
	})
}

// Start returns when the clone at an LSN is running.
func (c *Clones) Start(ctx context.Context, lsn pg.LSN) (*pgconn.Config, error) {
	c.Launch(ctx, lsn)
	k := c.all[lsn]
	<-k.ready
	if k.config == nil {
		c.Err = fmt.Errorf("could not start a clone at %s: %w", lsn, k.err)
	}
	return k.config, c.Err
}

// Close removes all clones. Others may be launched afterwards.
func (c *Clones) Close() (err error) {
	for _, k := range c.all {
		close(k.release)
	}
	c.running.Wait()
	for _, k := range c.all {
		if k.config != nil {
			err = errors.Join(err, k.err)
		}
	}
	c.all = nil
	return err
}
