package main

import (
	"context"
	"errors"
	"fmt"
	"io"
	"os"
	"slices"
	"strings"

	"everpage/cmd/internal/values"
	"everpage/pageapi"
	"everpage/pageapi/datadir"
)

// This file has what restore does about damaged pages: --salvage and its report, the warnings of a mount, and the advice
// after a refusal.

func (r *restore) checkSalvage() error {
	switch {
	case !r.salvage:
		return nil
	case r.standby:
		return errors.New("--salvage cannot be used with --standby: a standby's pages must be those of its primary")
	case r.mount, r.remount:
		return errors.New("--salvage cannot be used with --mount or --remount: a damaged state is mounted without it, and needs it only for --unmount")
	case r.force:
		return errors.New("--salvage keeps what was written to the directory and --force gives it up: use only one of them")
	}
	return nil
}

// findLost returns the pages that --salvage zeroes, and nil without that flag.
func (r *restore) findLost(ctx context.Context, src *pageapi.Snapshot) (*datadir.Losses, error) {
	if !r.salvage {
		return nil, nil
	}
	p := newProgress(os.Stderr, r.g.quiet)
	defer p.done()
	lost, err := src.FindLost(ctx, r.workers, func(bytes int64) { p.show("looking for damage", 0, 0, values.Size(bytes)) })
	if err != nil && ctx.Err() == nil {
		return nil, fmt.Errorf("nothing was written, because not all that is unreadable is a page with proven damage: %w", err)
	}
	return lost, err
}

// adviseOnDamage adds the ways on to an error that damaged pages have caused.
func (r *restore) adviseOnDamage(err error) error {
	refusal, refused := errors.AsType[*datadir.DamagedError](err)
	if !refused && !datadir.MetLoss(err) {
		return err
	}
	var ways []string
	switch {
	case r.standby:
		return fmt.Errorf("%w\na standby needs every page: rewrite the relation on the primary and run CHECKPOINT, or use pg_basebackup", err)
	case refused && slices.ContainsFunc(refusal.Relations, datadir.DamagedRelation.IsSLRU):
	case r.salvage:
		ways = append(ways, "the page was readable when the command began: repeat it")
	case r.mount:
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

// addDamage completes what the command prints, and warns of the damaged relations of a mount.
func (r *restore) addDamage(v *restored, tree *datadir.Tree) {
	for _, d := range tree.Damaged {
		v.Damaged = append(v.Damaged, d.String())
	}
	warnOfDamage(os.Stderr, v.Damaged)
	if len(v.Damaged) > 0 && !r.standby {
		v.Notes = append(v.Notes, "damaged pages never arrive: drop, truncate or reindex their relations, or add --salvage to --unmount")
	}
	v.Salvage = tree.Salvage
	if v.Salvage != nil && r.inPlace {
		v.Salvage.Warnings = append(v.Salvage.Warnings, `the cluster does not follow a salvaged server, so it has no backup until you run `+
			`"everpage attach CONNINFO --new-history"; create its standbys again`)
	}
}

// warnOfDamage prints the damaged relations of a clone or a mount.
func warnOfDamage(w io.Writer, relations []string) {
	for _, relation := range relations {
		fmt.Fprintln(w, "warning: reads of damaged pages will fail:", relation)
	}
}

// salvageError makes a command fail that has zeroed pages. s may be nil.
func salvageError(s *datadir.Salvage) error {
	if s == nil {
		return nil
	}
	return fmt.Errorf("the directory was written with zeros for %s", count(s.Pages, "damaged page"))
}

// printSalvage prints nothing for nil.
func printSalvage(w io.Writer, s *datadir.Salvage) {
	if s == nil {
		return
	}
	for _, r := range s.Relations {
		name := r.Path
		if r.Name != "" {
			name = fmt.Sprintf("%s %s (%s)", r.Kind, r.Name, r.Path)
		}
		fmt.Fprintf(w, "zeroed: %s, %s\n  effect: %s\n  cause: %s\n", name, blockRanges(r.Blocks), r.Effect, r.Cause)
	}
	for _, index := range s.Indexes {
		state := "can give wrong results until then"
		if index.Invalid {
			state = "is marked invalid"
		}
		fmt.Fprintf(w, "rebuild: index %s, which %s\n", index.Name, state)
	}
	if len(s.Steps) > 0 {
		fmt.Fprintln(w, "Enter this in psql before clients connect:")
	}
	for _, step := range s.Steps {
		fmt.Fprintf(w, "  in database %q: %s;\n", step.Database, step.SQL)
	}
	printPrefixed(w, "warning:", s.Warnings)
}

func blockRanges(ranges []datadir.BlockRange) string {
	if len(ranges) == 1 && ranges[0].First == ranges[0].Last {
		return fmt.Sprint("block ", ranges[0].First)
	}
	var parts []string
	for _, r := range ranges {
		if r.First == r.Last {
			parts = append(parts, fmt.Sprint(r.First))
		} else {
			parts = append(parts, fmt.Sprintf("%d-%d", r.First, r.Last))
		}
	}
	return "blocks " + strings.Join(parts, ", ")
}
