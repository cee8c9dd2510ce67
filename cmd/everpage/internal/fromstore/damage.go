package fromstore

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"

	"everpage/backup"
	"everpage/backup/store"
	"everpage/pageapi"
	"everpage/pageapi/datadir"
	"everpage/wal/pg"
)

// This file deals with layers of pages that turn out to be damaged. A recovery sees a missing one in its listing, but a
// corrupt one shows only when the task reads it. The next attempt then treats it as missing, if that helps.

// CheckPlan precedes the writing of a tree, and its error must end the task. It lets no page be given up that another
// attempt could rebuild.
func (b *Backup) CheckPlan(ctx context.Context, tree *datadir.Tree) error {
	if tree.Salvage == nil && len(tree.Missing) == 0 {
		return nil
	}
	contents, err := b.readContents(ctx)
	if err != nil {
		return err
	}
	if err := b.avoidDamage(contents); err != nil {
		return err
	}
	b.final = true
	return nil
}

// readContents reads the store anew, since a running cluster may have replaced objects.
func (b *Backup) readContents(ctx context.Context) (*backup.Contents, error) {
	damaged := slices.Concat(b.repeat.Damaged, b.recovered.Damage.Suspects())
	return backup.ReadContents(ctx, b.recovered.Store, b.repeat.Root, damaged)
}

// judgeDamage returns errRepeat if a failed task can succeed around damage. Otherwise it names the last intact target.
func (b *Backup) judgeDamage(ctx context.Context, failure error) error {
	metMissing := pageapi.ReasonOf(failure) == pageapi.ObjectMissing
	_, explained := errors.AsType[LossError](failure)
	if explained || (!metMissing && len(b.recovered.Damage.Suspects()) == 0) {
		return failure
	}
	contents, err := b.readContents(ctx)
	if err != nil {
		return fmt.Errorf("%w\ncould not look for an intact target: %v", failure, err)
	}
	_, incomplete := errors.AsType[*datadir.IncompleteError](failure)
	if b.opt.Task.AvoidsDamage && !incomplete && !b.final {
		if err := b.avoidDamage(contents); err != nil {
			return err
		}
	}
	reach, err := contents.Reach()
	if err != nil {
		return errors.Join(failure, err)
	}
	at := b.point.Position()
	switch {
	case !isIntact(reach, at):
		return fmt.Errorf("%w\n%s", failure, lastIntact(reach, at.Branch))
	case metMissing:
		return fmt.Errorf("%w\nthe backup no longer needs that object, so a running cluster has replaced it: run the command again", failure)
	}
	return failure
}

// avoidDamage returns errRepeat if a recovery can do without one of the objects that this attempt has found damaged.
func (b *Backup) avoidDamage(contents *backup.Contents) error {
	for _, object := range contents.Damaged {
		if _, listed := contents.Objects[object]; !listed || slices.Contains(b.repeat.Damaged, object) {
			continue
		}
		without := *contents
		without.Damaged = []string{object}
		reach, err := without.Reach()
		if err != nil {
			return err
		}
		if isIntact(reach, b.point.Position()) {
			fmt.Fprintf(b.opt.Messages, "warning: %s is corrupt; starting over with other layers and the archived WAL\n", object)
			b.repeat.Damaged = contents.Damaged
			return errRepeat
		}
	}
	return nil
}

// isIntact reports whether no damaged layer lies before a position. The zero position is the end of main.
func isIntact(reach *backup.Reach, at pageapi.Position) bool {
	r := reach.Lineages[cmp.Or(at.Branch, reach.Main)]
	return !store.IsDamage(r.Limit) || r.End >= cmp.Or(at.LSN, ^pg.LSN(0))
}

// lastIntact advises on the last state of a lineage, or of its ancestors, that needs no damaged layer.
func lastIntact(reach *backup.Reach, lineage uint32) string {
	lineage = cmp.Or(lineage, reach.Main)
	for _, l := range slices.Backward(reach.Root.Lines) {
		if l.Branch != lineage {
			continue
		}
		end := reach.Lineages[lineage].End
		switch {
		case end == 0:
			lineage = l.Parent
		case len(reach.Root.Lines) > 1:
			return fmt.Sprintf("for the last intact state, use the target --lsn %s --branch %d", end, lineage)
		default:
			return fmt.Sprintf("for the last intact state, use the target --lsn %s", end)
		}
	}
	return "no state of that lineage is known to be intact; put the object back from another copy of the object store"
}
