package storecopy

// This file keeps the copy's claim. It has the format of a cluster's claim, so clusters of all releases respect it, and a
// recovery supersedes it like any other.

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
	"time"

	"everpage/backup"
	"everpage/backup/store"
)

// claimPrefix precedes the ID of the cluster in the claim on its copy.
const claimPrefix = "copy-of-"

func (u *update) refuse(reason string) error {
	return fmt.Errorf("%w: %s %s; copy to an empty location instead", ErrRefused, u.To, reason)
}

// checkIsCopy returns nil if the destination is a copy, or has no backup.
func (u *update) checkIsCopy(s *survey) error {
	switch c := s.claim; {
	case c.Number == 0 && slices.ContainsFunc(s.objects.below(top), backup.IsBackupObject):
		return u.refuse(`has objects of a backup that "everpage backup copy" did not write`)
	case c.Number == 0, strings.HasPrefix(c.ID, claimPrefix):
		return nil
	case c.ID == "":
		return u.refuse("has a damaged claim, so its owner is unknown")
	default:
		return u.refuse(fmt.Sprintf("belongs to a cluster: %s (cluster id %s) claimed it as its object store at %s", c.Name, c.ID, c.Time.Format(time.RFC3339)))
	}
}

// takeClaim claims the copy unless it is claimed already, and gives it the markers of the original's keys.
func (u *update) takeClaim(ctx context.Context, original, copied *survey) error {
	keys := original.objects.below(keysDir)
	if len(keys) > 0 && !u.Keys.Encrypts() {
		return fmt.Errorf(`%s is encrypted, but the key file begins with "plain"; remove that line`, u.From)
	}
	for _, key := range keys {
		if copied.objects.has(keysDir + key) {
			continue
		}
		marker, err := store.ReadAll(ctx, u.from.raw, keysDir+key, 0, -1)
		if err != nil {
			return err
		}
		if err := u.to.raw.Put(ctx, keysDir+key, store.Bytes(marker)); err != nil && !errors.Is(err, store.ErrExists) {
			return fmt.Errorf("could not write to %s: %w", u.To, err)
		}
	}
	if err := store.Encrypt(u.to.raw, u.Keys).Check(ctx); err != nil { // reads the markers back
		return err
	}
	u.claim = copied.claim
	if u.claim.Number != 0 {
		return nil
	}
	owner := &backup.Owner{Store: u.writer(original), ID: claimPrefix + original.cluster(), Name: "everpage backup copy"}
	if err := owner.Supersede(ctx, copied.claim); err != nil {
		return fmt.Errorf("could not write to %s: %w", u.To, err)
	}
	return errChanged // the next round finds out whose claim was first
}

// writer returns the store for the copy's own objects, which are encrypted if the original is.
func (u *update) writer(original *survey) store.Store {
	if len(original.objects.below(keysDir)) == 0 {
		return u.to.raw
	}
	return u.to.plain
}

// checkClaim precedes each write and deletion. It fails once a recovery has taken the copy.
func (u *update) checkClaim(ctx context.Context) error {
	taken, err := (&backup.Owner{Store: u.to.raw}).IsSuperseded(ctx, u.claim)
	if err != nil {
		return err
	}
	if taken {
		return u.refuse("has just been claimed by a cluster")
	}
	return nil
}
