package rowchange

import (
	"context"
	"errors"
	"fmt"
	"sync"

	"github.com/jackc/pgx/v5/pgconn"

	"everpage/pageapi"
)

// side is one of the two moments of a comparison.
type side int

const (
	earlier side = iota
	later
)

// clones are the private clones at the two moments. They start when the first changed tuple is found, while the search
// for the others goes on.
type clones struct {
	source  *Source
	at      [2]pageapi.Position
	configs [2]*pgconn.Config
	err     error // of their start

	ready   [2]chan *pgconn.Config // set while a start has not been waited for
	release chan struct{}
	running sync.WaitGroup
	ended   [2]error
}

// launch begins to start the clones, unless that was done before.
func (c *clones) launch(ctx context.Context) {
	if c.release != nil {
		return
	}
	c.release = make(chan struct{})
	for i := range c.ready {
		ready := make(chan *pgconn.Config, 1)
		c.ready[i] = ready
		c.running.Go(func() {
			defer close(ready)
			c.ended[i] = c.source.Clone(ctx, c.at[i], func(config *pgconn.Config) error {
				ready <- config
				<-c.release
				return nil
			})
		})
	}
}

// start returns when both clones are running.
func (c *clones) start(ctx context.Context) error {
	c.launch(ctx)
	for i, ready := range c.ready {
		if ready == nil {
			continue
		}
		if c.configs[i], c.ready[i] = <-ready, nil; c.configs[i] == nil {
			c.err = fmt.Errorf("could not start a clone at %s: %w", c.at[i].LSN, c.ended[i])
			c.ended[i] = nil
		}
	}
	return c.err
}

func (c *clones) close() error {
	if c.release != nil {
		close(c.release)
		c.running.Wait()
	}
	return errors.Join(c.ended[:]...)
}
