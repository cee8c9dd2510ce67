package machine

import (
	"bytes"
	"cmp"
	"context"
	"fmt"
	"io"
	"os"
	"path"
	"slices"
	"strings"

	"golang.org/x/sync/errgroup"

	"everpage/cluster/command"
	"everpage/cmd/compute/takeover"
	"everpage/cmd/internal/keptfiles"
	"everpage/pageapi"
	"everpage/pageapi/datadir"
	"everpage/wal"
	"everpage/wal/pg"
)

// This file decides what a successor gets of its predecessor's kept files.

// keptSet is a record of kept files, with their content.
type keptSet struct {
	command.Kept
	files map[keptfiles.Part][]keptfiles.File
}

func fetchKept(ctx context.Context, pages *pageapi.Client, parts ...keptfiles.Part) (*keptSet, error) {
	kept, err := keptfiles.Latest(ctx, pages)
	if err != nil {
		return nil, err
	}
	contents := make([][]keptfiles.File, len(parts))
	g, ctx := errgroup.WithContext(ctx)
	for i, part := range parts {
		g.Go(func() (err error) {
			contents[i], err = keptfiles.Fetch(ctx, pages, kept, part)
			return err
		})
	}
	if err := g.Wait(); err != nil {
		return nil, err
	}
	set := &keptSet{Kept: kept, files: map[keptfiles.Part][]keptfiles.File{}}
	for i, part := range parts {
		set.files[part] = contents[i]
	}
	return set, nil
}

// hasConfiguration is false for the first directory, and after a recovery without a store key. The configuration that the nodes have
// captured then stands for it.
func (k *keptSet) hasConfiguration() bool { return len(k.files[keptfiles.Configuration]) > 0 }

// noConfiguration is datadir.Options.Configuration for a directory that gets the kept one.
func noConfiguration(*datadir.Cluster, map[string]string) ([]datadir.ConfigFile, error) {
	return nil, nil
}

// inheritance is what a successor gets, and what it must be told.
type inheritance struct {
	datadir.Inheritance
	configuration []keptfiles.File
	unlogged      []keptfiles.File
	notices       []notice
}

// inherit returns the inheritance of the successor that is planned at a snapshot.
func (k *keptSet) inherit(ctx context.Context, t *takeover.TakeOver, src *pageapi.Snapshot) (*inheritance, error) {
	start, size := src.LSN(), wal.SegmentSize(src.SegmentSize())
	cluster, err := src.Cluster(ctx, start)
	if err != nil {
		return nil, err
	}
	in := &inheritance{configuration: k.files[keptfiles.Configuration]}
	k.takeSlots(in, t, start)
	k.takeArchive(in, start, size)
	k.markLastSegment(in, cluster.Control.Copy.Timeline, start, size)
	for _, f := range k.files[keptfiles.Statistics] {
		if t.Fence.Clean || f.Path == keptfiles.PrewarmFile {
			in.add(f)
		}
	}
	if t.Fence.Clean {
		k.takeUnlogged(in, pg.LSN(t.Fence.ShutdownLsn))
	}
	return in, nil
}

func (in *inheritance) add(files ...keptfiles.File) {
	for _, f := range files {
		if f.Mode.IsRegular() {
			content := io.NewSectionReader(bytes.NewReader(f.Content), 0, int64(len(f.Content)))
			in.Files = append(in.Files, datadir.InheritedFile{Path: f.Path, Content: content})
		}
	}
}

// whyIncomplete is empty if the files are those that a crash at an LSN would have left on a disk.
//
// PostgreSQL saves a slot before it lets vacuum remove the catalog rows that its earlier state needs. So a logical slot from an older
// record may decode wrong rows, and one from a later record may skip some.
func (k *keptSet) whyIncomplete(t *takeover.TakeOver, start pg.LSN) string {
	switch {
	case t.HasTarget:
		return "the database was set back"
	case !k.Current:
		return "the nodes were recovered, or the failover was forced"
	case k.Flushed > start:
		return fmt.Sprintf("they were saved at %s, and the successor begins at %s", k.Flushed, start)
	}
	return cmp.Or(k.Part(keptfiles.Snapshots).Omitted, k.Part(keptfiles.Mappings).Omitted)
}

func (k *keptSet) takeSlots(in *inheritance, t *takeover.TakeOver, start pg.LSN) {
	reason := k.whyIncomplete(t, start)
	var lost []string
	for _, slot := range k.Slots {
		i := slices.IndexFunc(k.files[keptfiles.Slots], func(f keptfiles.File) bool { return f.Path == path.Join("pg_replslot", slot.Name, "state") })
		if i < 0 || (reason != "" && (slot.Logical || slot.Restart > start)) {
			lost = append(lost, slot.Name)
			continue
		}
		in.add(k.files[keptfiles.Slots][i])
		in.LogicalSlots = in.LogicalSlots || slot.Logical
	}
	if in.LogicalSlots {
		in.add(k.files[keptfiles.Snapshots]...)
		in.add(k.files[keptfiles.Mappings]...)
	}
	if len(lost) > 0 {
		in.loseSlots(lost, reason)
	}
}

func (in *inheritance) loseSlots(names []string, reason string) {
	text := fmt.Sprintf("a take-over has dropped these replication slots, because %s: %s. Create them again, and let their consumers copy all data again",
		reason, strings.Join(names, ", "))
	in.notices = append(in.notices, notice{noticeSlots, text})
}

// takeArchive marks what the archiver has yet to get. The segment in which the successor begins continues on its timeline.
func (k *keptSet) takeArchive(in *inheritance, start pg.LSN, size wal.SegmentSize) {
	for _, f := range k.files[keptfiles.Archive] {
		segment, isSegment := keptfiles.ReadySegment(f.Path, size)
		if path.Ext(f.Path) == ".ready" && (!isSegment || segment.Number < size.Number(start)) && !strings.Contains(f.Path, ".backup") {
			in.add(f)
		}
	}
}

// markLastSegment covers a server that has ended between the flush of a whole segment and the creation of its status file.
func (k *keptSet) markLastSegment(in *inheritance, timeline pg.TimelineID, start pg.LSN, size wal.SegmentSize) {
	if size.Offset(start) > wal.LongPageHeaderSize || !k.Current {
		return
	}
	name := path.Join(keptfiles.ArchiveStatusDir, wal.Segment{Timeline: timeline, Number: size.Number(start) - 1}.Name(size))
	hasStatus := func(f keptfiles.File) bool { return f.Path == name+".ready" || f.Path == name+".done" }
	if !slices.ContainsFunc(k.files[keptfiles.Archive], hasStatus) {
		in.add(keptfiles.File{Path: name + ".ready"})
	}
}

// noteLosses adds the notices that depend on the planned directory.
func (k *keptSet) noteLosses(in *inheritance, t *takeover.TakeOver, tree *datadir.Tree) {
	isInTree := func(name string) bool {
		return strings.HasPrefix(name, "everpage.") || slices.ContainsFunc(tree.Entries(), func(e *datadir.Entry) bool { return e.Path == name })
	}
	for _, text := range tree.Required {
		in.notices = append(in.notices, notice{noticeFiles, text})
	}
	if k.Directory == "" {
		return
	}
	if len(k.Missing) > 0 {
		text := "the object store has no key: the configuration is the last one that was in force, without its passwords"
		if missing := slices.DeleteFunc(slices.Clone(k.Missing), isInTree); len(missing) > 0 {
			text += "; these files are lost: " + strings.Join(missing, ", ")
		}
		in.notices = append(in.notices, notice{noticeFiles, text})
	}
	if !k.Current && !t.HasTarget && !datadir.IsOff(tree.Settings["archive_mode"]) {
		const text = "after a recovery or a forced failover, some WAL may not have been archived by archive_command; take a new backup with your own tool"
		in.notices = append(in.notices, notice{noticeArchive, text})
	}
	if t.Fence.Clean && t.Order == "" && len(tree.Unlogged) > 0 && in.UnloggedLSN == 0 {
		text := "a take-over has emptied the unlogged tables, because " + cmp.Or(k.Part(keptfiles.Unlogged).Omitted, "the nodes did not get their rows")
		in.notices = append(in.notices, notice{noticeUnlogged, text})
	}
}

// install adds to a mounted directory what its plan could not have.
func (m *Machine) install(dir string, in *inheritance) error {
	if err := m.Account.Owner().Do(func() error { return writeUnlogged(dir, in.unlogged) }); err != nil {
		return fmt.Errorf("could not write the unlogged relations: %w", err)
	}
	return m.inDirectory(dir, func(root *os.Root) error {
		if err := writeFiles(root, in.configuration); err != nil {
			return fmt.Errorf("could not write the kept files: %w", err)
		}
		for _, n := range in.notices {
			if err := m.post(root, n); err != nil {
				return err
			}
		}
		return nil
	})
}
