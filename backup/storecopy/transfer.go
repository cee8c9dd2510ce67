package storecopy

// This file transfers objects. Each one is downloaded to a temporary file, verified, uploaded as it is, and then read back
// and verified again.

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
	"sync"

	"golang.org/x/sync/errgroup"

	"everpage/backup"
	"everpage/backup/store"
)

const concurrentTransfers = 4

// transfers is the state of one round's transfers.
type transfers struct {
	*update
	original, copied *survey
	held             listing  // the needed objects that are intact in the copy; under update.mu
	corrupt          []string // describes those that only Prune may replace; likewise
}

// turn orders the uploads of WAL, so that an interrupted update leaves no gap.
type turn struct {
	begins <-chan struct{}
	end    func() // may be called repeatedly
}

// transferAll returns the needed objects that the copy then holds. It notes a fault for the others, unless they are WAL
// that has disappeared.
func (u *update) transferAll(ctx context.Context, needs []*need, original, copied *survey) (listing, error) {
	t := &transfers{update: u, original: original, copied: copied, held: listing{}}
	var done, total int64
	var open []*need
	for _, n := range needs {
		if !original.objects.has(n.path()) {
			u.note(&store.Error{Op: "list", Name: n.path(), Kind: store.ErrNotExist})
		}
		if t.isSettled(n) {
			t.held[n.path()] = copied.objects[n.path()]
			continue
		}
		open = append(open, n)
		total += original.objects[n.path()].Size
	}
	group, ctx := errgroup.WithContext(ctx)
	group.SetLimit(concurrentTransfers)
	previous := make(chan struct{})
	close(previous)
	for _, n := range open {
		own := turn{begins: previous, end: func() {}}
		if n.isWAL {
			ended := make(chan struct{})
			own.end = sync.OnceFunc(func() { close(ended) })
			previous = ended
		}
		group.Go(func() error {
			if err := t.provide(ctx, n, own); err != nil {
				return err
			}
			if err := own.await(ctx); err != nil {
				return err
			}
			own.end()
			u.mu.Lock()
			defer u.mu.Unlock()
			done += original.objects[n.path()].Size
			if u.Progress != nil {
				u.Progress(done, total)
			}
			return nil
		})
	}
	err := group.Wait()
	if len(t.corrupt) > 0 {
		return nil, errors.Join(damagedCopy(t.corrupt...), err)
	}
	return t.held, err
}

func (t turn) await(ctx context.Context) error {
	select {
	case <-t.begins:
	case <-ctx.Done():
	}
	return context.Cause(ctx)
}

// isSettled reports whether the copy has an object that need not be read.
func (t *transfers) isSettled(n *need) bool {
	present, ok := t.copied.objects[n.path()]
	if !ok {
		return false
	}
	if n.trusted && !t.Recheck && !t.copied.suspects[n.path()] && present.Size == t.original.objects[n.path()].Size {
		return true
	}
	return !slices.ContainsFunc(n.parts, func(part backup.Layer) bool { return !t.verified[part] })
}

// provide makes the copy hold an object, unless the original's is faulty.
func (t *transfers) provide(ctx context.Context, n *need, own turn) error {
	var corrupt error // of the object that the copy has
	if t.copied.objects.has(n.path()) {
		err := t.confirm(ctx, n)
		switch {
		case err == nil:
			return t.compareSizes(ctx, n)
		case !isFault(err):
			return err
		case !errors.Is(err, store.ErrNotExist):
			corrupt = t.flag(ctx, n, err)
		}
	}
	object, err := t.download(ctx, t.from, n)
	switch gone := errors.Is(err, store.ErrNotExist); {
	case gone && n.segment != "":
		return t.provideSegment(ctx, n, own)
	case gone && n.isWAL:
		return nil
	case isFault(err) && corrupt != nil:
		t.note(fmt.Errorf("%w; it is damaged in both stores: %w", err, corrupt))
		return nil
	case isFault(err):
		t.note(err)
		return nil
	case err != nil:
		return err
	}
	defer object.close()
	if corrupt != nil && !t.Prune { // the round goes on, so that it flags all such objects
		t.mu.Lock()
		defer t.mu.Unlock()
		t.corrupt = append(t.corrupt, corrupt.Error())
		return nil
	}
	if err := own.await(ctx); err != nil {
		return err
	}
	if err := t.upload(ctx, n, object, corrupt != nil); err != nil {
		return fmt.Errorf("could not write to %s: %w", t.To, err)
	}
	own.end()
	object.close()
	err = t.confirm(ctx, n)
	if errors.Is(err, store.ErrNotExist) { // a concurrent update with a newer root has pruned it
		return fmt.Errorf("%w: %w", errChanged, err)
	}
	if isFault(err) {
		return damagedCopy(t.flag(ctx, n, err).Error())
	}
	return err
}

// compareSizes verifies the original of an intact object if it has another size. WAL that was uploaded again can differ
// without being damaged.
func (t *transfers) compareSizes(ctx context.Context, n *need) error {
	listed, ok := t.original.objects[n.path()]
	if !ok || listed.Size == t.copied.objects[n.path()].Size {
		return nil
	}
	object, err := t.download(ctx, t.from, n)
	if isFault(err) {
		t.note(err)
		t.mu.Lock()
		defer t.mu.Unlock()
		delete(t.verified, n.parts[0]) // so that the next round looks again
		return nil
	}
	if err != nil {
		return err
	}
	object.close()
	return nil
}

// provideSegment transfers the segment that has replaced a piece, unless an earlier piece has led to that.
func (t *transfers) provideSegment(ctx context.Context, piece *need, own turn) error {
	if err := own.await(ctx); err != nil {
		return err
	}
	segment := walNeed(piece.dir, piece.archive, piece.segment)
	t.mu.Lock()
	held := t.held.has(segment.path())
	t.mu.Unlock()
	if held {
		return nil
	}
	return t.provide(ctx, segment, turn{begins: own.begins, end: func() {}})
}

func damagedCopy(texts ...string) error {
	return fmt.Errorf("%w in the copy:\n  %s\nadd --recheck --prune to replace what is corrupt, or copy to an empty location", ErrDamaged, listFaults(texts))
}

func (t *transfers) upload(ctx context.Context, n *need, object *staged, replace bool) error {
	if err := t.checkClaim(ctx); err != nil {
		return err
	}
	if replace {
		if err := t.to.raw.Delete(ctx, n.path()); err != nil {
			return err
		}
	}
	err := t.to.raw.Put(ctx, n.path(), object.body)
	if errors.Is(err, store.ErrExists) { // a concurrent update was faster
		return nil
	}
	if err != nil {
		return err
	}
	t.mu.Lock()
	defer t.mu.Unlock()
	t.result.CopiedObjects++
	t.result.CopiedBytes += object.body.Size()
	if strings.HasPrefix(n.name, "layers/") {
		t.result.CopiedLayers++
	}
	return nil
}

// confirm verifies an object of the copy, and records it as held.
func (t *transfers) confirm(ctx context.Context, n *need) error {
	var object *staged
	var err error
	for range damageRounds { // a response may be corrupted in transit
		object, err = t.download(ctx, t.to, n)
		if !isFault(err) {
			break
		}
	}
	if err != nil {
		return err
	}
	object.close()
	t.mu.Lock()
	defer t.mu.Unlock()
	t.held[n.path()] = store.Info{Name: n.path(), Size: object.body.Size()}
	for _, part := range n.parts {
		t.verified[part] = true
	}
	return nil
}

// download returns a verified object, which the caller closes.
func (t *transfers) download(ctx context.Context, s side, n *need) (*staged, error) {
	object, err := stage(ctx, s.raw, n.path(), t.Dir)
	if err != nil {
		return nil, fmt.Errorf("could not read from %s: %w", s.raw, err)
	}
	if err := n.verify(ctx, store.Encrypt(object, t.Keys)); err != nil {
		object.close()
		return nil, fmt.Errorf("%s: %w", store.Below(s.raw, n.dir), err)
	}
	return object, nil
}
