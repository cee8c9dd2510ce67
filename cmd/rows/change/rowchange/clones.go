package rowchange

import (
	"context"

	"everpage/cmd/rows/read/pageread"
	"everpage/cmd/rows/read/stored"
	"everpage/wal/pg"
)

// This file starts the private clones that print the rows of a comparison.

// side is one of the two moments of a comparison.
type side int

const (
	earlier side = iota
	later
)

// clones are those of one comparison. The ones at its two moments start when the first changed tuple is found, while the
// search for the others goes on.
type clones struct {
	stored.Clones
	at [2]pg.LSN // by side
}

func (s *Source) newClones(before, after *pageread.Moment) *clones {
	return &clones{Clones: stored.Clones{Clone: s.Clone, Branch: after.At.Branch}, at: [2]pg.LSN{before.LSN, after.LSN}}
}

// launch begins to start the clones at both moments, unless that was done before.
func (c *clones) launch(ctx context.Context) {
	if c.Len() == 0 {
		c.Launch(ctx, c.at[earlier])
		c.Launch(ctx, c.at[later])
	}
}
