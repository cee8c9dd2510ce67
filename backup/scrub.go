package backup

import (
	"context"
	"errors"
	"fmt"
	"io"
	"slices"
	"time"

	"everpage/backup/archive"
	"everpage/backup/store"
	"everpage/cluster/placement"
	"everpage/wal/pg"
)

// Scrub verifies a whole backup.
type Scrub struct {
	Store    store.Store
	Registry Registry
	Branches []uint32
	Shards   uint32
	ID       archive.ID   // of the WAL of main
	Others   []archive.ID // of other histories
	WAL      []WAL        // as for Collector; without it, every gap in the archive is a problem
	Root     *Root        // nil: the store's newest
	Grace    time.Duration
	Report   func(problem string)
	Note     func(text string) // receives notes on garbage and foreign objects

	Objects int
	Bytes   int64
	Layers  int
	Corrupt []string // the objects that are corrupt or missing
	Reach   *Reach   // of the store at the end of Run; nil if ID is not set, or if no root or not every manifest is intact

	intact map[Layer]bool // another call of Run does not read these again

	archived map[uint32]pg.LSN // see ExpectWAL
}

// Run verifies the checksums of every needed object, and looks for missing and orphaned objects. Problems with the
// backup go to Report; an error means that the scrub did not finish.
func (s *Scrub) Run(ctx context.Context) error {
	s.Reach = nil
	earlier := len(s.Corrupt) // those may have been repaired since
	inv, err := TakeInventory(ctx, s.Store, s.Registry, s.Branches, s.Shards)
	if err != nil {
		return s.manifests(ctx, err)
	}
	if s.intact == nil {
		s.intact = map[Layer]bool{}
	}
	s.Objects, s.Bytes = len(inv.Objects), inv.Bytes
	for _, name := range inv.Missing() {
		s.Report("missing: " + name + ", which a manifest refers to")
	}
	before := time.Now().Add(-s.Grace)
	if err := inv.spareRecent(ctx, s.Store, before); err != nil {
		return err
	}
	for _, i := range inv.Orphans(before) {
		s.Note(fmt.Sprintf(`orphan: %s, %d bytes; "everpage gc" removes it`, i.Name, i.Size))
	}
	for _, name := range inv.Strange {
		s.Note("not ours: " + name)
	}
	if err := s.roots(ctx); err != nil {
		return err
	}
	if err := s.layers(ctx, inv); err != nil {
		return err
	}
	resume := map[uint32]pg.LSN{}
	for _, m := range inv.Lists {
		if m.Shard == placement.Metadata {
			resume[m.Branch] = m.Hi
		}
	}
	for _, m := range inv.Lists {
		if m.Hi < resume[m.Branch] {
			s.Report(fmt.Sprintf("hole: shard %d of lineage %d ends at %s, but the metadata ends at %s", m.Shard, m.Branch, m.Hi, resume[m.Branch]))
		}
	}
	for _, id := range s.Others {
		if err := s.archive(ctx, inv, id); err != nil {
			return err
		}
	}
	if s.ID.SystemID == 0 {
		return nil
	}
	if err := s.archive(ctx, inv, s.ID); err != nil {
		return err
	}
	return s.checkReach(ctx, s.Corrupt[earlier:])
}

// manifests finds all damaged manifests, after an inventory has failed for a cause.
func (s *Scrub) manifests(ctx context.Context, cause error) error {
	if store.Temporary(cause) && !errors.Is(cause, store.ErrTruncated) {
		return cause
	}
	damaged := !store.Temporary(cause)
	for _, branch := range s.Branches {
		for _, shard := range append(allShards(s.Shards), placement.Metadata) {
			ref, err := ParseRef(s.Registry.Current(branch, shard).Ref)
			if err != nil || ref.Object == "" {
				continue
			}
			err = CheckLayer(ctx, s.Store, ref.extent())
			if store.IsDamage(err) {
				s.Corrupt = append(s.Corrupt, ref.Object)
				damaged = true
			} else if err != nil {
				return err
			}
		}
	}
	if !damaged {
		return cause
	}
	s.Report(cause.Error())
	return nil
}

// scrubRounds bounds how often the layers are looked up again that took the place of those that were being read.
const scrubRounds = 4

// layers reads the layers of an inventory. Shards get new ones meanwhile, and gc takes the old ones away.
func (s *Scrub) layers(ctx context.Context, inv *Inventory) error {
	type placed struct {
		m *Manifest
		l Layer
	}
	read := map[layerKey]bool{}
	for round := 1; ; round++ {
		var gone []placed
		for _, m := range slices.Concat(inv.Lists, inv.Rooted, inv.named) {
			for _, l := range m.all() {
				key := l.key()
				if read[key] || s.intact[l] {
					continue
				}
				read[key] = true
				err := s.layer(ctx, l)
				switch {
				case err == nil:
					s.intact[l] = true
				case errors.Is(err, store.ErrNotExist) && round < scrubRounds:
					gone = append(gone, placed{m, l})
				case store.Temporary(err) && !errors.Is(err, store.ErrTruncated):
					return err
				default:
					s.corrupt(m, l, err)
				}
			}
		}
		if len(gone) == 0 {
			return nil
		}
		var err error
		if inv, err = TakeInventory(ctx, s.Store, s.Registry, s.Branches, s.Shards); err != nil {
			if !store.Temporary(err) {
				s.Report(err.Error())
				return nil
			}
			return err
		}
		for _, g := range gone {
			if inv.Needed[g.l.Object] {
				s.corrupt(g.m, g.l, &store.Error{Op: "get", Name: g.l.Object, Kind: store.ErrNotExist})
			}
		}
	}
}

// roots reads all roots: recovery passes over a damaged one for the one before, and tells nobody.
func (s *Scrub) roots(ctx context.Context) error {
	names, err := roots(ctx, s.Store)
	if err != nil {
		return err
	}
	for _, name := range names {
		_, err := readRoot(ctx, s.Store, name)
		switch {
		case err == nil, errors.Is(err, store.ErrNotExist): // it was replaced since
		case store.Temporary(err) && !errors.Is(err, store.ErrTruncated):
			return err
		default:
			s.Corrupt = append(s.Corrupt, name)
			s.Report("corrupt: " + err.Error())
		}
	}
	return nil
}

func (s *Scrub) layer(ctx context.Context, l Layer) error {
	r := newLayerReader(ctx, s.Store, l)
	defer r.close()
	n, err := io.Copy(io.Discard, r)
	s.Layers++
	if err == nil && n != l.Length {
		err = &store.Error{Op: "get", Name: l.Object, Kind: store.ErrCorrupt, Err: fmt.Errorf("read %d bytes of a layer of %d", n, l.Length)}
	}
	return err
}

func (s *Scrub) corrupt(m *Manifest, l Layer, err error) {
	s.Corrupt = append(s.Corrupt, l.Object)
	s.Report(fmt.Sprintf("corrupt: layer of shard %d of lineage %d from %s to %s in %s at %d: %v", m.Shard, m.Branch, l.Lo, l.Hi, l.Object, l.Offset, err))
}

// archive reads the WAL of one history.
func (s *Scrub) archive(ctx context.Context, pages *Inventory, id archive.ID) error {
	inv, err := archive.List(ctx, s.Store, id)
	if err != nil {
		return err
	}
	s.Objects += inv.Objects
	s.Bytes += inv.Bytes
	for _, name := range inv.Strange {
		s.Note("not ours: " + name)
	}
	for _, tli := range inv.Timelines() {
		first, ok := inv.First(tli)
		if !ok {
			continue
		}
		for _, gap := range inv.Gaps(tli, first) {
			if slices.ContainsFunc(s.WAL, func(w WAL) bool { return w.ID == id && pages.hasExpired(w, gap) }) {
				s.Note("WAL that is no longer needed is absent: " + gap.String())
			} else {
				s.Report("hole: WAL is missing, " + gap.String())
			}
		}
	}
	bad, err := inv.Scrub(ctx, s.Store)
	for _, d := range bad {
		s.Corrupt = append(s.Corrupt, d.Name)
		s.Report("corrupt: " + d.Err.Error())
	}
	return err
}
