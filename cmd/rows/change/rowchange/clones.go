package rowchange

import (
	"context"
	"errors"
	"fmt"
	"sync"

	"github.com/jackc/pgx/v5/pgconn"

	"everpage/pageapi"
	"everpage/wal/pg"
)

// side is one of the two moments of a comparison.
type side int

const (
	earlier side = iota
	later
)

// clones are private clones. Those at the two moments start when the first changed tuple is found, while the search for
// the others goes on.
type clones struct {
	source *Source
	at     [2]pageapi.Position
	err    error // of a start

	all     map[pg.LSN]*clone
	running sync.WaitGroup
}

type clone struct {
	config         *pgconn.Config
	ready, release chan struct{}
	err            error // of its start if config is nil, else of its removal
}

// launch begins to start the clones at both moments, unless that was done before.
func (c *clones) launch(ctx context.Context) {
	if c.all == nil {
		c.launchAt(ctx, c.at[earlier].LSN)
		c.launchAt(ctx, c.at[later].LSN)
	}
}

func (c *clones) launchAt(ctx context.Context, lsn pg.LSN) *clone {
	if c.all == nil {
		c.all = map[pg.LSN]*clone{}
	}
	if c.all[lsn] == nil {
		k := &clone{ready: make(chan struct{}), release: make(chan struct{})}
		c.all[lsn] = k
		c.running.Go(func() {
			k.err = c.source.Clone(ctx, pageapi.Position{Branch: c.at[later].Branch, LSN: lsn}, func(config *pgconn.Config) error {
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
	return c.all[lsn]
}

// start returns when the clone at an LSN is running.
func (c *clones) start(ctx context.Context, lsn pg.LSN) (*pgconn.Config, error) {
	k := c.launchAt(ctx, lsn)
	if <-k.ready; k.config == nil {
		c.err = fmt.Errorf("could not start a clone at %s: %w", lsn, k.err)
	}
	return k.config, c.err
}

func (c *clones) close() (err error) {
	for _, k := range c.all {
		close(k.release)
	}
	c.running.Wait()
	for _, k := range c.all {
		if k.config != nil {
			err = errors.Join(err, k.err)
		}
	}
	return err
}
