package archive

// This file has what is needed to copy an archive to another store, object by object.

import (
	"context"
	"fmt"
	"hash/crc32"
	"io"
	"slices"
	"strings"

	"everpage/backup/store"
	"everpage/wal"
	"everpage/wal/pg"
)

// Entry describes a segment, a piece or a history file.
type Entry struct {
	Name       string
	Timeline   pg.TimelineID
	Begin, End pg.LSN // 0 for a history file
	Segment    string // for a piece, the name of the object that will replace it
}

// NewInventory returns the inventory of the objects with some names. It ignores those of other archives.
func NewInventory(id ID, names []string) *Inventory {
	inv := &Inventory{ID: id, segments: map[key][]object{}, histories: map[pg.TimelineID]bool{}}
	for _, name := range names {
		if o, ok := id.parse(name); ok {
			inv.add(o)
		} else if tli, ok := id.parseHistory(name); ok {
			inv.histories[tli] = true
		}
	}
	return inv
}

func (id ID) parseHistory(name string) (pg.TimelineID, bool) {
	tli, err := wal.ParseHistoryName(strings.TrimPrefix(name, id.dir()))
	return tli, err == nil && name == id.historyName(tli)
}

// Entries lists the objects in the order in which a recovery needs them, without the pieces of whole segments.
func (inv *Inventory) Entries() []Entry {
	var entries []Entry
	for tli := range inv.histories {
		entries = append(entries, Entry{Name: inv.ID.historyName(tli), Timeline: tli})
	}
	for _, objects := range inv.segments {
		for _, o := range objects {
			e := Entry{Name: o.name, Timeline: o.timeline, Begin: o.begin(inv.ID.SegmentSize), End: o.end(inv.ID.SegmentSize)}
			if o.whole() {
				entries = append(entries, e)
				break
			}
			e.Segment = inv.ID.segmentName(o.timeline, o.number)
			entries = append(entries, e)
		}
	}
	slices.SortFunc(entries, func(a, b Entry) int { return strings.Compare(a.Name, b.Name) })
	return entries
}

// Check verifies a segment, a piece or a history file. Its errors are those of store.CheckObject.
func Check(ctx context.Context, s store.Store, id ID, name string) error {
	if o, ok := id.parse(name); ok {
		return checkObject(ctx, s, id, o)
	}
	tli, ok := id.parseHistory(name)
	if !ok {
		return &store.Error{Op: "get", Name: name, Kind: store.ErrName}
	}
	_, err := CheckHistory(ctx, s, id, tli)
	return err
}

// Comparison tells whether an archive and its copy hold the same history. Names do not show that: after a store was set
// back and recovered, a timeline may be written again with other WAL.
type Comparison struct {
	Original, Copy     store.Store
	InOriginal, InCopy *Inventory
	Dir                string // for temporary files
}

// Run returns ErrDiverged if a timeline differs. It compares the history files, and the newest object of the copy whose
// WAL the original has, because WAL that has diverged stays different. It passes over damaged objects.
func (c *Comparison) Run(ctx context.Context) error {
	id := c.InCopy.ID
	compared := map[pg.TimelineID]bool{}
	for _, e := range slices.Backward(c.InCopy.Entries()) {
		var err error
		switch o, isWAL := id.parse(e.Name); {
		case !isWAL:
			err = c.histories(ctx, e.Timeline)
		case !compared[e.Timeline] && c.InOriginal.reach(key{o.timeline, o.number}) >= uint32(e.End-id.SegmentSize.Start(o.number)):
			err = c.contents(ctx, o)
			compared[e.Timeline] = err == nil
		}
		if err != nil && !store.IsDamage(err) {
			return err
		}
	}
	return nil
}

func (c *Comparison) histories(ctx context.Context, tli pg.TimelineID) error {
	original, err := CheckHistory(ctx, c.Original, c.InCopy.ID, tli)
	if err != nil {
		return err
	}
	copied, err := CheckHistory(ctx, c.Copy, c.InCopy.ID, tli)
	if err != nil {
		return err
	}
	sameSwitch := func(x, y wal.HistoryEntry) bool { return x.Timeline == y.Timeline && x.Switch == y.Switch }
	if !slices.EqualFunc(original.Parents, copied.Parents, sameSwitch) {
		return fmt.Errorf("%w: history of timeline %d", ErrDiverged, tli)
	}
	return nil
}

// contents compares the checksum of an object of the copy with that of the same WAL in the original.
func (c *Comparison) contents(ctx context.Context, o object) error {
	k := key{o.timeline, o.number}
	if !o.whole() && slices.ContainsFunc(c.InOriginal.segments[k], func(other object) bool { return other.name == o.name }) {
		return nil // the name has the checksum
	}
	copied, err := storedChecksum(ctx, c.Copy, o.name)
	if err != nil {
		return err
	}
	original, err := c.originalChecksum(ctx, o)
	if err != nil {
		return err
	}
	if original != copied {
		return fmt.Errorf("%w: %s", ErrDiverged, o.name)
	}
	return nil
}

func (c *Comparison) originalChecksum(ctx context.Context, o object) (uint32, error) {
	k := key{o.timeline, o.number}
	if o.whole() && c.InOriginal.segments[k][0].whole() {
		return storedChecksum(ctx, c.Original, o.name)
	}
	source := NewSource(ctx, c.Original, c.InOriginal, wal.History{}, c.Dir)
	defer source.Close()
	g := source.load(k)
	if g.err != nil {
		return 0, g.err
	}
	defer g.close()
	size := c.InOriginal.ID.SegmentSize
	sum := crc32.New(castagnoli)
	_, err := io.Copy(sum, io.NewSectionReader(g.file, int64(o.from), int64(o.end(size)-o.begin(size))))
	return sum.Sum32(), err
}

// storedChecksum reads the checksum of an object's WAL from its head.
func storedChecksum(ctx context.Context, s store.Store, name string) (crc uint32, err error) {
	err = store.CheckObject(ctx, s, name, headSize, func() error {
		h, err := readHead(ctx, s, name)
		crc = h.crc
		return err
	})
	return crc, err
}
