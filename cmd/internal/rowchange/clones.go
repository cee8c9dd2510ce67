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

// clones are the private clones at the two moments. They start when the first row is to be printed.
type clones struct {
	source  *Source
	at      [2]pageapi.Position
	configs [2]*pgconn.Config
	err     error // of their start

	release chan struct{}
	running sync.WaitGroup
	ended   [2]error
}

func (c *clones) start(ctx context.Context) error {
	if c.release != nil {
		return c.err
	}
	c.release = make(chan struct{})
	var ready [2]chan *pgconn.Config
	for i := range ready {
		ready[i] = make(chan *pgconn.Config, 1)
		c.running.Go(func() {
			defer close(ready[i])
			c.ended[i] = c.source.Clone(ctx, c.at[i], func(config *pgconn.Config) error {
				ready[i] <- config
				<-c.release
				return nil
			})
		})
	}
	for i := range ready {
		if c.configs[i] = <-ready[i]; c.configs[i] == nil {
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
