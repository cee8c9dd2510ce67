package backup

import (
	"context"
	"errors"
	"fmt"

	"everpage/backup/store"
)

// FindRoots returns the roots in a store for which match is true. Damaged roots are skipped.
func FindRoots(ctx context.Context, s store.Store, match func(*Root) bool) (found []*Root, err error) {
	names, err := roots(ctx, s)
	if err != nil {
		return nil, err
	}
	for _, name := range names {
		r, err := readRoot(ctx, s, name)
		if err != nil && store.Temporary(err) {
			return nil, err
		}
		if err == nil && match(r) {
			found = append(found, r)
		}
	}
	return found, nil
}

// RemoveRoots deletes old roots, but only after a newer one that this leader wrote has been read back.
func (u *Uploader) RemoveRoots(ctx context.Context, old []*Root) error {
	if u.opt.Owns != nil {
		if err := u.opt.Owns(ctx); err != nil {
			return err
		}
	}
	release, err := u.HoldRoots(ctx)
	if err != nil {
		return err
	}
	defer release()
	if u.root == "" {
		return errNothingFollowed
	}
	newest, err := ReadRoot(ctx, u.opt.Store)
	if err != nil {
		return err
	}
	if newest.Epoch != u.roots.epoch || newest.Counter != u.roots.counter {
		u.root = "" // write another one next time
		return fmt.Errorf("the root that was just written cannot be read back; the newest readable one is %s", newest.name())
	}
	for _, r := range old {
		if r.name() >= newest.name() {
			return errors.New("the newest root cannot be removed")
		}
		if err := u.opt.Store.Delete(ctx, r.name()); err != nil {
			return err
		}
	}
	return nil
}
