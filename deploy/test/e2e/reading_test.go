package e2e

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"testing"
	"time"

	"golang.org/x/sync/errgroup"

	"everpage/deploy/test/nodetest"
	"everpage/pageapi"
	"everpage/wal/pg"
)

// reading reads pages at an LSN through a client that knows all nodes, until it is stopped, and compares them with what they were at first.
type reading struct {
	stop    context.CancelFunc
	group   errgroup.Group
	reads   int
	longest time.Duration
}

func startReading(t *testing.T, nodes []*nodetest.Node, paths []string, at pg.LSN) *reading {
	t.Helper()
	var addresses []string
	for _, n := range nodes {
		addresses = append(addresses, n.Address())
	}
	c, err := pageapi.NewClient(addresses)
	noError(t, err)
	ctx, stop := context.WithCancel(t.Context())
	r := &reading{stop: stop}
	blocks := []pg.BlockNumber{0, 7, 17, 25, 40, 55}
	first := map[string][]byte{}
	read := func(ctx context.Context, path string) ([]byte, error) {
		f, err := pg.Classify(path)
		if err != nil {
			return nil, err
		}
		dst := make([]byte, len(blocks)*pg.BlockSize)
		_, err = c.Pages(ctx, pageapi.Position{LSN: at}, f.Rel, blocks, dst)
		return dst, err
	}
	for _, path := range paths {
		if first[path], err = read(ctx, path); err != nil {
			t.Fatal(err)
		}
	}
	r.group.Go(func() error {
		defer c.Close()
		last := time.Now()
		for ctx.Err() == nil {
			for _, path := range paths {
				page, err := read(ctx, path)
				if ctx.Err() != nil {
					return nil
				}
				if err != nil {
					return fmt.Errorf("%s: %w", path, err)
				}
				if !slices.Equal(page, first[path]) {
					return errors.New(path + " is read as it was not")
				}
				r.longest = max(r.longest, time.Since(last))
				last = time.Now()
				r.reads++
			}
		}
		return nil
	})
	return r
}

// end stops reading.
func (r *reading) end(t *testing.T, what string) {
	t.Helper()
	r.stop()
	if err := r.group.Wait(); err != nil {
		t.Errorf("reads while %s: %v", what, err)
	}
	if r.reads == 0 {
		t.Errorf("nothing was read while %s", what)
	}
	t.Logf("%d batches of 6 pages read while %s, the longest gap %s", r.reads, what, r.longest.Round(time.Millisecond))
}
