package storecopy

// This file remembers damage in the copy itself, since an update may have no node and may run on any machine.
//
// A suspect is an object of the copy that an update has found corrupt. It has a flag: a small object with its name below
// suspectsDir. Every update that needs a suspect reads it again. A flag that outlasts the damage thus costs only that read,
// so nobody needs the right to delete it.

import (
	"context"
	"errors"
	"fmt"
	"strings"

	"everpage/backup"
	"everpage/backup/store"
)

const suspectsDir = "suspects/"

// listSuspects returns the full names of the suspects.
func (u *update) listSuspects(ctx context.Context) (map[string]bool, error) {
	suspects := map[string]bool{}
	err := u.to.raw.List(ctx, suspectsDir, func(i store.Info) error {
		if name := strings.TrimPrefix(i.Name, suspectsDir); backup.IsBackupObject(name) {
			suspects[name] = true
		}
		return nil
	})
	if err != nil {
		return nil, fmt.Errorf("could not list %s: %w", u.To, err)
	}
	return suspects, nil
}

// flag makes an object a suspect, and returns its damage. A failure only adds to that text, because a copy that is too
// full for a flag can still be repaired.
func (t *transfers) flag(ctx context.Context, n *need, damage error) error {
	if t.copied.suspects[n.path()] {
		return damage
	}
	err := t.checkClaim(ctx)
	if err == nil {
		err = t.writer(t.original).Put(ctx, suspectsDir+n.path(), store.Bytes([]byte("found corrupt\n")))
	}
	if err != nil && !errors.Is(err, store.ErrExists) {
		return fmt.Errorf("%w (this could not be noted in the copy, so only --recheck finds it again)", damage)
	}
	return damage
}

// checkNoNewSuspects starts another round if an object was flagged after the survey, as by a concurrent update.
func (u *update) checkNoNewSuspects(ctx context.Context, copied *survey) error {
	suspects, err := u.listSuspects(ctx)
	if err != nil {
		return err
	}
	for name := range suspects {
		if !copied.suspects[name] {
			return fmt.Errorf("%w: %s was found corrupt in %s", errChanged, name, u.To)
		}
	}
	return nil
}

// clearSuspects follows a round without damage, in which each suspect was intact or not needed.
func (u *update) clearSuspects(ctx context.Context, copied *survey) error {
	for name := range copied.suspects {
		if err := u.checkClaim(ctx); err != nil {
			return err
		}
		if err := u.to.raw.Delete(ctx, suspectsDir+name); err != nil {
			return err
		}
	}
	return nil
}
