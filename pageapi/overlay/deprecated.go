package overlay

import (
	"context"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path"
	"time"
)

// Await blocks until another process has begun an overlay, or ctx is done.
//
// Deprecated: Open an overlay after Create has returned.
func Await(ctx context.Context, dir string) error {
	return await(ctx, func() error {
		_, err := os.Stat(path.Join(dir, originFile))
		return err
	})
}

// AwaitFinished blocks until another process has finished an overlay that was opened as Begun, or ctx is done.
//
// Deprecated: Open an overlay after Create has returned.
func (d *Dir) AwaitFinished(ctx context.Context) error { return await(ctx, d.loadRelations) }

// await calls read until its file exists.
func await(ctx context.Context, read func() error) error {
	for {
		if err := read(); !errors.Is(err, fs.ErrNotExist) {
			return err
		}
		select {
		case <-ctx.Done():
			return fmt.Errorf("the overlay was not finished: %w", context.Cause(ctx))
		case <-time.After(time.Millisecond):
		}
	}
}
