package restore

import (
	"context"
	"fmt"
	"os"
	"time"

	"everpage/cmd/compute/clone"
	"everpage/cmd/target"
	"everpage/pageapi"
	"everpage/pageapi/datadir"
	"everpage/wal/pg"
)

// This file has restore --dry-run. Unlike a restore, it goes on after a refusal, as far as the later checks make sense.

// DryRun is the result of RunDry.
type DryRun struct {
	Dir      string   `json:"dir"`
	DryRun   bool     `json:"dry_run"`
	LSN      pg.LSN   `json:"lsn,omitempty"`
	Major    pg.Major `json:"major,omitempty"`
	Bytes    int64    `json:"bytes,omitempty"`
	Refusals []string `json:"refusals"`
	Warnings []string `json:"warnings"`
	Notes    []string `json:"notes"`

	SortOrder *SortWarning `json:"sort_order,omitempty"`

	First error `json:"-"` // of the refusals
}

// refuses records an error, and reports whether there was one.
func (v *DryRun) refuses(err error) bool {
	if err == nil {
		return false
	}
	if v.First == nil {
		v.First = err
	}
	v.Refusals = append(v.Refusals, err.Error())
	return true
}

// checkPlan adds all that follows from the plan of the directory.
func (r *Restore) checkPlan(ctx context.Context, v *DryRun, point target.Point, o owner) {
	p, err := r.examine(ctx, &point, v.Dir)
	var src *pageapi.Snapshot
	if err == nil {
		src = p.Source
	}
	place := r.checkPlace(ctx, v, src)
	if v.refuses(r.adviseOnDamage(err)) {
		return
	}
	s := r.succession
	predicts := s != nil && s.Fence != nil
	if predicts {
		s.legacy = s.Predict(ctx, src)
		p.Options.Inheritance = &s.legacy.Inheritance
	}
	if v.refuses(r.adviseOnDamage(p.Try(ctx))) {
		return
	}
	tree := p.Tree
	v.LSN, v.Major, v.Bytes, v.SortOrder = tree.At, tree.Major, tree.Bytes, r.sortWarning
	r.absent.watch(place, r.WALDir)
	if r.Mount {
		v.refuses(r.describeMount(place, o).Check(tree))
	} else {
		v.refuses(datadir.Prepare(tree, place, o.Owner))
	}
	p.carryFreeSpace(ctx)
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

func (v *DryRun) addTakeOver(t *TakenOver, notes []string) {
	v.Warnings = append(v.Warnings, t.Warnings...)
	v.Notes = append(v.Notes, notes...)
	if t.PrimaryAnswers {
		v.Notes = append(v.Notes, "the primary is running, and these results assume that it is shut down first")
	}
	if kept := t.KeptText(); kept != "" {
		v.Notes = append(v.Notes, "after a clean shutdown, "+kept)
	}
}

// checkPlace checks the directory. It returns that, or if it is not empty, an absent one beside it for the other checks. src
// may be nil.
func (r *Restore) checkPlace(ctx context.Context, v *DryRun, src *pageapi.Snapshot) string {
	beside := fmt.Sprintf("%s.dry-run-%d", v.Dir, os.Getpid())
	err := r.supervised(func(s *clone.Client) error {
		emptied, err := s.FindEmptied(v.Dir)
		if err != nil && r.TakeOver && holdsSystemOf(ctx, v.Dir, src) { // the usual advice would give up what may be the primary
			return fmt.Errorf("%s is a mounted server's directory, which a clean move needs until its successor runs: specify another directory", v.Dir)
		}
		if emptied != nil || err != nil {
			return err
		}
		dir := v.Dir
		if r.InPlace && holdsSystemOf(ctx, v.Dir, src) {
			v.Notes = append(v.Notes, v.Dir+" has the files of the old server; move it away once that is stopped")
			dir = beside
		}
		if r.Mount {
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
	control, err := clone.ReadControl(dir)
	if err != nil || src == nil {
		return false
	}
	cluster, err := src.Cluster(ctx, src.LSN())
	return err == nil && control.SystemID == cluster.Control.SystemID
}

// RunDry changes nothing.
func (r *Restore) RunDry(ctx context.Context) (*DryRun, error) {
	r.began = time.Now()
	defer r.releaseLeases()
	defer r.absent.removeEmpty()
	dir, err := RealPath(r.Dir)
	if err != nil {
		return nil, err
	}
	o, err := r.chooseOwner(dir)
	if err != nil {
		return nil, err
	}
	point, err := r.resolve(ctx, o)
	if err != nil {
		return nil, r.adviseOnDamage(err)
	}
	v := &DryRun{Dir: dir, DryRun: true, Refusals: []string{}, Warnings: []string{}, Notes: []string{}}
	if r.TakeOver {
		r.succession, err = r.newSuccession(ctx, dir)
		if err != nil {
			return nil, err
		}
		defer r.succession.close()
		v.refuses(r.succession.Check(ctx))
	}
	r.checkPlan(ctx, v, point, o)
	return v, ctx.Err()
}
