package backup

import "context"

// Shared bounds the memory and the disk space of a node's Uploaders together.
type Shared struct {
	uploaders func() int
	merges    chan struct{} // has an element for each large merge in progress
}

// A merge caches as much of its inputs as a Source does, so only maxMerges with inputs of largeMerge bytes run at a time.
const (
	maxMerges  = 2
	largeMerge = 4 << 20
)

// NewShared returns a new set of limits. If uploaders is not nil, it returns the number of Uploaders that share
// Options.Bytes.
func NewShared(uploaders func() int) *Shared {
	return &Shared{uploaders: uploaders, merges: make(chan struct{}, maxMerges)}
}

// part is one Uploader's part of a number of bytes.
func (sh *Shared) part(bytes uint64) uint64 {
	if sh.uploaders == nil {
		return bytes
	}
	return bytes / uint64(max(sh.uploaders(), 1))
}

// beginMerge returns once a large merge may run. If it has to wait, it calls beforeWait first.
func (sh *Shared) beginMerge(ctx context.Context, beforeWait func(context.Context) error) error {
	select {
	case sh.merges <- struct{}{}:
		return nil
	default:
	}
	if err := beforeWait(ctx); err != nil {
		return err
	}
	select {
	case sh.merges <- struct{}{}:
		return nil
	case <-ctx.Done():
		return context.Cause(ctx)
	}
}

func (sh *Shared) endMerge() { <-sh.merges }
