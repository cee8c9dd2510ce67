package named

import (
	"fmt"
	"io"

	"everpage/cmd/node/internal/duty"
	"everpage/wal/disk"
	"everpage/wal/pg"
)

// This file reserves disk space. All WAL and page versions of branches pass through a spaceGuard, so that branches
// cannot stop the ingest of a source. A spaceGuard is not safe for concurrent use.

// The free space that branches must leave.
const (
	// diskReserve is the free space below which a node takes neither WAL nor page versions of branches.
	diskReserve = 1 << 30
	// ingestReserve is the free space below which it also stops ingesting the WAL that it has. It is lower, so that the
	// last acknowledged commits still become readable.
	ingestReserve = diskReserve / 2
)

var errNoSpace = duty.WithRemedy(
	fmt.Errorf("the node takes no WAL of branches while less than %s of its disk is free", pg.FormatSize(diskReserve)),
	`free some disk space on the node, or remove branches with "everpage branch rm"`)

// spaceGuard checks the free space before the first byte of a stream, and after each spoolPiece.
type spaceGuard struct {
	dir     string
	reserve uint64
	credit  int // bytes that may pass before the next check
}

func (k *Keeper) guard(reserve uint64) *spaceGuard {
	return &spaceGuard{dir: k.opt.Dir, reserve: reserve}
}

func (k *Keeper) checkSpace() error { return k.guard(diskReserve).admit(1) }

// admit returns errNoSpace if n more bytes must not be written.
func (g *spaceGuard) admit(n int) error {
	if g.credit -= n; g.credit >= 0 {
		return nil
	}
	if free, err := disk.Free(g.dir); err != nil {
		return err
	} else if free < g.reserve {
		return errNoSpace
	}
	g.credit = spoolPiece
	return nil
}

type guardedReader struct {
	r     io.Reader
	space *spaceGuard
}

func (g guardedReader) Read(p []byte) (int, error) {
	if err := g.space.admit(len(p)); err != nil {
		return 0, err
	}
	return g.r.Read(p)
}
