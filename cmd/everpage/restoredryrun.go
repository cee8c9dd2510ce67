package main

import (
	"context"
	"errors"
	"fmt"
	"io"
	"os"
	"path/filepath"
	"time"

	"everpage/cmd/compute/clone"
	"everpage/cmd/internal/values"
	"everpage/cmd/target"
	"everpage/pageapi"
	"everpage/pageapi/datadir"
	"everpage/wal/pg"
)

// This file has restore --dry-run. Unlike a restore, it goes on after a refusal, as far as the later checks make sense.

// dryRun is what --dry-run prints.
type dryRun struct {
	Dir      string   `json:"dir"`
	DryRun   bool     `json:"dry_run"`
	LSN      pg.LSN   `json:"lsn,omitempty"`
	Major    pg.Major `json:"major,omitempty"`
	Bytes    int64    `json:"bytes,omitempty"`
	Refusals []string `json:"refusals"`
	Warnings []string `json:"warnings"`
	Notes    []string `json:"notes"`

	SortOrder *sortWarning `json:"sort_order,omitempty"`

	first error // of the refusals
}

// refuses records an error, and reports whether there was one.
func (v *dryRun) refuses(err error) bool {
	if err == nil {
		return false
	}
	if v.first == nil {
		v.first = err
	}
	v.Refusals = append(v.Refusals, err.Error())
	return true
}

// refusedError has the exit code of its cause, which is printed already.
type refusedError struct{ cause error }

func (refusedError) Error() string   { return "the restore would be refused" }
func (e refusedError) Unwrap() error { return e.cause }

func (r *restore) runDry(ctx context.Context, w io.Writer) error {
	r.began = time.Now()
	defer r.releaseLeases()
	defer r.absent.removeEmpty()
	dir, err := realPath(r.dir)
	if err != nil {
		return err
	}
	o, err := r.chooseOwner(dir)
	if err != nil {
		return err
	}
	point, err := r.resolve(ctx, o)
	if err != nil {
		return r.adviseOnDamage(err)
	}
	v := &dryRun{Dir: dir, DryRun: true, Refusals: []string{}, Warnings: []string{}, Notes: []string{}}
	if r.takeOver {
		r.succession, err = r.newSuccession(ctx, dir)
		if err != nil {
			return err
		}
		defer r.succession.close()
		v.refuses(r.succession.Check(ctx))
	}
	r.checkPlan(ctx, v, point, o)
	if err := ctx.Err(); err != nil {
		return err
	}
	if err := r.g.print(w, v, v.print); err != nil || v.first == nil {
		return err
	}
	return refusedError{v.first}
}

// checkPlan adds all that follows from the plan of the directory.
func (r *restore) checkPlan(ctx context.Context, v *dryRun, point target.Point, o owner) {
	src, options, err := r.examine(ctx, &point, v.Dir)
	place := r.checkPlace(ctx, v, src)
	if v.refuses(r.adviseOnDamage(err)) {
		return
	}
	s := r.succession
	predicts := s != nil && s.Fence != nil
	if predicts {
		s.legacy = s.Predict(ctx, src)
		options.Inheritance = &s.legacy.Inheritance
	}
	tree, err := pageapi.PlanTrial(ctx, src, options)
	if v.refuses(r.adviseOnDamage(err)) {
		return
	}
	v.LSN, v.Major, v.Bytes, v.SortOrder = tree.At, tree.Major, tree.Bytes, r.sortWarning
	r.absent.watch(place, r.walDir)
	if r.mount {
		v.refuses(r.describeMount(place, o).Check(tree))
	} else {
		v.refuses(datadir.Prepare(tree, place, o.Owner))
	}
	r.carryFreeSpace(ctx, src, tree)
	v.Notes = append(v.Notes, tree.Notes...)
	v.Warnings = append(v.Warnings, r.settingsWarnings(ctx, tree, v.Dir)...)
	for _, m := range tree.Missing {
		v.Warnings = append(v.Warnings, "omitted: "+m.String())
	}
	for _, d := range tree.Damaged {
		v.Warnings = append(v.Warnings, "damaged: "+d.String())
	}
	if predicts {
		v.addTakeOver(s.describe(tree), s.legacy.Notes)
	}
}

func (v *dryRun) addTakeOver(t *takenOver, notes []string) {
	v.Warnings = append(v.Warnings, t.Warnings...)
	v.Notes = append(v.Notes, notes...)
	if t.PrimaryAnswers {
		v.Notes = append(v.Notes, "the primary is running, and these results assume that it is shut down first")
	}
	if kept := t.keptText(); kept != "" {
		v.Notes = append(v.Notes, "after a clean shutdown, "+kept)
	}
}

// checkPlace checks the directory. It returns that, or if it is not empty, an absent one beside it for the other checks. src
// may be nil.
func (r *restore) checkPlace(ctx context.Context, v *dryRun, src *pageapi.Snapshot) string {
	beside := fmt.Sprintf("%s.dry-run-%d", v.Dir, os.Getpid())
	err := supervised(r.home, func(s *clone.Client) error {
		emptied, err := s.FindEmptied(v.Dir)
		if err != nil && r.takeOver && holdsSystemOf(ctx, v.Dir, src) { // the usual advice would give up what may be the primary
			return fmt.Errorf("%s is a mounted server's directory, which a clean move needs until its successor runs: specify another directory", v.Dir)
		}
		if emptied != nil || err != nil {
			return err
		}
		dir := v.Dir
		if r.inPlace && holdsSystemOf(ctx, v.Dir, src) {
			v.Notes = append(v.Notes, v.Dir+" has the files of the old server; move it away once that is stopped")
			dir = beside
		}
		if r.mount {
			return s.CheckRestore(dir)
		}
		return datadir.CheckUnused(dir)
	})
	if v.refuses(err) || datadir.CheckEmpty(clone.OverlayOf(v.Dir)) != nil || datadir.CheckUnused(v.Dir) != nil {
		return beside
	}
	return v.Dir
}

// holdsSystemOf reports whether a path is a data directory of a snapshot's database system. src may be nil.
func holdsSystemOf(ctx context.Context, dir string, src *pageapi.Snapshot) bool {
	content, err := os.ReadFile(filepath.Join(dir, datadir.ControlPath))
	if err != nil || src == nil {
		return false
	}
	control, controlErr := pg.ReadControl(content)
	cluster, clusterErr := src.Cluster(ctx, src.LSN())
	return errors.Join(controlErr, clusterErr) == nil && control.SystemID == cluster.Control.SystemID
}

func (v *dryRun) print(w io.Writer) error {
	if v.first == nil {
		fmt.Fprintf(w, "would restore PostgreSQL %d at %s to %s: %s\n", v.Major, v.LSN, v.Dir, values.Size(v.Bytes))
	}
	for _, refusal := range v.Refusals {
		fmt.Fprintln(w, "refused:", refusal)
	}
	printPrefixed(w, "warning:", v.Warnings)
	if v.SortOrder != nil {
		v.SortOrder.print(w)
	}
	printPrefixed(w, "note:", v.Notes)
	_, err := fmt.Fprintln(w, "nothing was changed")
	return err
}
