package backup

import (
	"context"
	"errors"
	"fmt"

	"everpage/cluster/placement"
)

// Stamper keeps an Uploader from superseding a root that says more than its cluster knows.
type Stamper interface {
	// Reconcile reads the newest root, and fails unless the cluster's state includes it.
	Reconcile(ctx context.Context) error
	// Stamp records in the cluster's state that a root is about to be written, and returns its Root.Stamps.
	Stamp(ctx context.Context) ([]Stamp, error)
}

// writeRoot writes a root if what it would say has changed.
func (u *Uploader) writeRoot(ctx context.Context) error {
	release, err := u.holdRoots(ctx)
	if err != nil {
		return err
	}
	defer release()
	if err := u.writeHeld(ctx); !errors.Is(err, ErrNotLeader) && !errors.Is(err, errNothingFollowed) {
		return err
	}
	return nil
}

var errNothingFollowed = errors.New("no base backup is complete yet")

func (u *Uploader) holdRoots(ctx context.Context) (release func(), err error) {
	select {
	case u.rooting <- struct{}{}:
		return func() { <-u.rooting }, nil
	case <-ctx.Done():
		return nil, context.Cause(ctx)
	}
}

// HoldRoots ensures that this node wrote the newest root in its current term as leader, and blocks further roots until
// release is called. Later roots can then refer only to objects that this root or the current manifests need, or that
// are uploaded later. It returns ErrNotLeader on any other node.
func (u *Uploader) HoldRoots(ctx context.Context) (release func(), err error) {
	if release, err = u.holdRoots(ctx); err != nil {
		return nil, err
	}
	err = u.writeHeld(ctx)
	if errors.Is(err, errNothingFollowed) && len(u.branches()) == 0 {
		return release, nil // nor does a root say of anything
	}
	if err != nil {
		release()
		return nil, err
	}
	return release, nil
}

// branches are those that the registry may know.
func (u *Uploader) branches() []uint32 {
	if u.opt.Known != nil {
		return u.opt.Known()
	}
	return u.opt.History.Branches()
}

// prepareRoots sets u.roots to a writer whose next root will be the newest. The caller holds rooting.
func (u *Uploader) prepareRoots(ctx context.Context) error {
	term := u.opt.Registry.Term()
	if !u.opt.Registry.Leads() {
		u.roots = nil
		return ErrNotLeader
	}
	if u.roots != nil && u.roots.term == term {
		if u.opt.Stamper == nil { // nothing could tell whether another root may be superseded
			return nil
		}
		// The store, or a snapshot of this machine with its memory, may have been set back since the last root.
		current, err := u.roots.current(ctx)
		if err != nil || current {
			return err
		}
	}
	u.roots = nil
	u.root = ""
	writer, err := openRoots(ctx, u.opt.Store, term)
	if err != nil {
		return err
	}
	if u.opt.Stamper != nil {
		if err := u.opt.Stamper.Reconcile(ctx); err != nil {
			return err
		}
	}
	// If this node still leads after the listing, a later leader finds this epoch taken or takes a higher one.
	if err := u.opt.Registry.ReadBarrier(ctx); err != nil {
		return err
	}
	if !u.opt.Registry.Leads() || u.opt.Registry.Term() != term {
		return ErrNotLeader
	}
	u.roots = writer
	return nil
}

// writeHeld is writeRoot while rooting is held.
func (u *Uploader) writeHeld(ctx context.Context) error {
	if err := u.prepareRoots(ctx); err != nil {
		return err
	}
	r, ok := u.nextRoot()
	if !ok {
		return errNothingFollowed
	}
	text := fmt.Sprintf("%+v", r)
	if text == u.root {
		u.opt.Wrote(&r)
		return nil
	}
	if u.opt.Stamper != nil {
		stamps, err := u.opt.Stamper.Stamp(ctx)
		if err != nil {
			return err
		}
		r.Stamps = stamps
	}
	if err := u.roots.write(ctx, r); err != nil {
		u.roots = nil // it may be there or not, and another one may have taken the epoch
		return err
	}
	u.root = text
	u.opt.Wrote(&r)
	return nil
}

// nextRoot is what a root would say now; false while there is nothing to say.
func (u *Uploader) nextRoot() (Root, bool) {
	r, ok := u.opt.Root()
	if !ok {
		return r, false
	}
	r.Shards, r.SegmentBlocks = u.opt.History.Shards(), u.opt.History.SegmentBlocks()
	for _, b := range u.branches() {
		br := BranchRoot{Branch: b}
		for _, shard := range append(allShards(r.Shards), placement.Metadata) {
			if c := u.opt.Registry.Current(b, shard); c.Ref != "" {
				br.Manifests = append(br.Manifests, ManifestRoot{shard, c.Ref, c.LSN})
			}
		}
		if len(br.Manifests) > 0 {
			r.Branches = append(r.Branches, br)
		}
	}
	if now, ok := u.opt.Root(); ok { // no manifest that was listed begins beyond this
		r.Horizons, r.Leases, r.Points, r.Named = now.Horizons, now.Leases, now.Points, now.Named
		r.Format = now.Format
	}
	return r, true
}
