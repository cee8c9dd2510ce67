package restore

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"

	"everpage/cmd/internal/values"
	"everpage/pageapi"
	"everpage/pageapi/datadir"
)

// This file has what restore does about damaged pages: --salvage, and the advice after a refusal.

// findLost returns the pages that --salvage zeroes, and nil without that flag.
func (r *Restore) findLost(ctx context.Context, src *pageapi.Snapshot) (*datadir.Losses, error) {
	if !r.Salvage {
		return nil, nil
	}
	p := r.NewProgress()
	defer p.Done()
	lost, err := src.FindLost(ctx, r.Workers, func(bytes int64) { p.Show("looking for damage", 0, 0, values.Size(bytes)) })
	if err != nil && ctx.Err() == nil {
		return nil, fmt.Errorf("nothing was written, because not all that is unreadable is a page with proven damage: %w", err)
	}
	return lost, err
}

// adviseOnDamage adds the ways on to an error that damaged pages have caused.
func (r *Restore) adviseOnDamage(err error) error {
	refusal, refused := errors.AsType[*datadir.DamagedError](err)
	if !refused && !datadir.MetLoss(err) {
		return err
	}
	var ways []string
	switch {
	case r.Standby:
		return fmt.Errorf("%w\na standby needs every page: rewrite the relation on the primary and run CHECKPOINT, or use pg_basebackup", err)
	case refused && slices.ContainsFunc(refusal.Relations, datadir.DamagedRelation.IsSLRU):
	case r.Salvage:
		ways = append(ways, "the page was readable when the command began: repeat it")
	case r.Mount:
		ways = append(ways, "--salvage instead of --mount writes all that can be read")
	default:
		ways = append(ways, "--salvage writes all that can be read, and zeros for the damaged pages")
	}
	if refused && refusal.Whole != 0 {
		ways = append(ways, fmt.Sprintf("--lsn %s restores the state before the damage", refusal.Whole))
	}
	if len(ways) == 0 {
		return err
	}
	return fmt.Errorf("%w\n%s", err, strings.Join(ways, "\n"))
}

// addDamage completes a result.
func (r *Restore) addDamage(v *Result, tree *datadir.Tree) {
	for _, d := range tree.Damaged {
		v.Damaged = append(v.Damaged, d.String())
	}
	if len(v.Damaged) > 0 && !r.Standby {
		v.Notes = append(v.Notes, "damaged pages never arrive: drop, truncate or reindex their relations, or add --salvage to --unmount")
	}
	v.Salvage = tree.Salvage
	if v.Salvage != nil && r.InPlace {
		v.Salvage.Warnings = append(v.Salvage.Warnings, `the cluster does not follow a salvaged server, so it has no backup until you run `+
			`"everpage attach CONNINFO --new-history"; create its standbys again`)
	}
}
