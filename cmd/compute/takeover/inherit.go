package takeover

import (
	"bytes"
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"maps"
	"path"
	"slices"
	"strings"
	"time"

	"everpage/cmd/internal/shutdownfiles"
	"everpage/pageapi"
	"everpage/pageapi/datadir"
	"everpage/wal"
	"everpage/wal/pg"
)

// This file decides what a successor gets of the old primary's shutdown files, and names the rest. It refuses nothing.

// filesWait bounds the wait for nodes that do not respond, if the others have no files.
const filesWait = 3 * time.Second

// Legacy is what a successor inherits, and what it does not.
type Legacy struct {
	datadir.Inheritance
	Kept      []string // describes the parts, such as "2 replication slots"
	Slots     []string // that are kept
	LostSlots []string // as far as they are known
	Warnings  []string
	Notes     []string

	staged io.Closer // has the WAL of the slots; may be nil
}

// Close must be called once the directory is written.
func (l *Legacy) Close() {
	if l.staged != nil {
		l.staged.Close()
	}
}

// Inherit returns the legacy of the successor that is planned at a snapshot, after Run has fenced the primary. The WAL of
// its slots is staged in a space.
func (t *TakeOver) Inherit(ctx context.Context, pages *pageapi.Client, src *pageapi.Snapshot, space Space) *Legacy {
	l := &Legacy{}
	files, err := t.fetchFiles(ctx, src)
	if err == nil {
		err = t.checkValid(files)
	}
	if err != nil {
		l.loseAll(t.userSlots(files), err)
		return l
	}
	l.takeConfiguration(files)
	l.takeStatistics(files)
	l.takeSlots(ctx, files, t.userSlots(files), &slotWAL{pages: pages, src: src, space: space})
	l.take(files, shutdownfiles.Prewarm)
	if reason, omitted := files.Omitted[shutdownfiles.Prewarm]; omitted {
		l.Notes = append(l.Notes, fmt.Sprintf("%s is not carried over (%s), so pg_prewarm has nothing to load", shutdownfiles.Prewarm, reason))
	}
	return l
}

// Predict is Inherit after Check. It cannot know whether the nodes will have the WAL of the slots.
func (t *TakeOver) Predict(ctx context.Context, src *pageapi.Snapshot) *Legacy {
	l := &Legacy{}
	files, err := t.fetchFiles(ctx, src)
	if err == nil {
		err = t.checkClean()
	}
	if err != nil {
		l.loseAll(t.userSlots(files), err)
		return l
	}
	l.Kept = []string{string(shutdownfiles.Configuration), string(shutdownfiles.Statistics)}
	l.Slots = t.userSlots(files).names
	l.describeSlots()
	return l
}

var errNotSent = errors.New("only a primary that a take-over of release 0.8 or later has mounted with --disk passes them on")

// fetchFiles returns what the mount of the old primary has sent last. The history file names the take-over that created it.
func (t *TakeOver) fetchFiles(ctx context.Context, src *pageapi.Snapshot) (*shutdownfiles.Files, error) {
	history, err := historyOf(ctx, src)
	if err != nil {
		return nil, err
	}
	if len(history.Parents) == 0 {
		return nil, errNotSent
	}
	creator := datadir.ParsePurpose(history.Parents[len(history.Parents)-1].Reason).TakeOver
	if creator == "" {
		return nil, errNotSent
	}
	ctx, cancel := context.WithTimeout(ctx, filesWait)
	defer cancel()
	packed, err := t.Admin.GetShutdownFiles(ctx, creator)
	if err != nil {
		return nil, err
	}
	if len(packed) == 0 {
		return nil, errNotSent
	}
	return shutdownfiles.Unpack(packed)
}

func historyOf(ctx context.Context, src *pageapi.Snapshot) (wal.History, error) {
	cluster, err := src.Cluster(ctx, src.LSN())
	if err != nil {
		return wal.History{}, err
	}
	timeline := cluster.Control.Copy.Timeline
	if len(src.History()) == 0 {
		return wal.History{Timeline: timeline}, nil
	}
	return wal.ParseHistory(timeline, src.History())
}

func (t *TakeOver) checkClean() error {
	switch {
	case t.HasTarget:
		return errors.New("the take-over has a target")
	case !t.Fence.Clean:
		return errors.New("the old primary's mount has not confirmed a clean shutdown")
	}
	return nil
}

// checkValid fails unless the files are those of the checkpoint with which the old primary's WAL ends.
func (t *TakeOver) checkValid(files *shutdownfiles.Files) error {
	if err := t.checkClean(); err != nil {
		return err
	}
	if files.Shutdown == 0 || files.Shutdown != pg.LSN(t.Fence.ShutdownLsn) {
		return errors.New("the files of the old primary's last shutdown have not arrived")
	}
	return nil
}

// slotList has the slots of the old primary that are not the nodes' own.
type slotList struct {
	known bool
	names []string
}

// userSlots accepts nil.
func (t *TakeOver) userSlots(files *shutdownfiles.Files) slotList {
	if files == nil {
		return slotList{}
	}
	isOurs := func(name string) bool { return slices.Contains(t.Fence.NodeSlots, name) }
	return slotList{known: true, names: slices.DeleteFunc(slices.Clone(files.Slots), isOurs)}
}

const analyzeAdvice = "so that autovacuum resumes its work, run after the start: vacuumdb --all --analyze-only"

func (l *Legacy) loseAll(slots slotList, reason error) {
	what := "cumulative statistics"
	if !slots.known {
		what = "replication slots and cumulative statistics"
	}
	l.Notes = append(l.Notes, fmt.Sprintf("%s are not copied (%v); %s", what, reason, analyzeAdvice))
	l.loseSlots(slots.names, reason)
}

func (l *Legacy) loseSlots(names []string, reason error) {
	if len(names) == 0 {
		return
	}
	l.LostSlots = append(l.LostSlots, names...)
	l.Warnings = append(l.Warnings, fmt.Sprintf("the successor lacks these replication slots (%v), so create them again and "+
		"resynchronize their consumers: %s", reason, strings.Join(names, ", ")))
}

func (l *Legacy) add(p string, content []byte) {
	l.Files = append(l.Files, datadir.InheritedFile{Path: p, Content: io.NewSectionReader(bytes.NewReader(content), 0, int64(len(content)))})
}

// pathsOf lists the files of a part.
func pathsOf(files *shutdownfiles.Files, part shutdownfiles.Part) []string {
	isOther := func(p string) bool { return files.PartOf(p) != part }
	return slices.DeleteFunc(slices.Sorted(maps.Keys(files.Content)), isOther)
}

// take adds a part as it is, and reports whether it has any file.
func (l *Legacy) take(files *shutdownfiles.Files, part shutdownfiles.Part) bool {
	paths := pathsOf(files, part)
	for _, p := range paths {
		l.add(p, files.Content[p])
	}
	return len(paths) > 0
}

func (l *Legacy) takeConfiguration(files *shutdownfiles.Files) {
	for _, p := range pathsOf(files, shutdownfiles.Configuration) {
		l.Configuration = append(l.Configuration, datadir.ConfigFile{Path: p, Mode: 0o600, Content: files.Content[p]})
	}
	if l.Configuration == nil {
		reason := cmp.Or(files.Omitted[shutdownfiles.Configuration], "it has none")
		l.Notes = append(l.Notes, fmt.Sprintf("the configuration files of the old primary's directory are not carried over (%s)", reason))
		return
	}
	l.External = files.External
	l.Kept = append(l.Kept, string(shutdownfiles.Configuration))
}

func (l *Legacy) takeStatistics(files *shutdownfiles.Files) {
	if l.take(files, shutdownfiles.Statistics) {
		l.Kept = append(l.Kept, string(shutdownfiles.Statistics))
		return
	}
	reason := cmp.Or(files.Omitted[shutdownfiles.Statistics], "the old primary has not written them")
	l.Notes = append(l.Notes, fmt.Sprintf("cumulative statistics are not copied (%s); %s", reason, analyzeAdvice))
}

// takeSlots adds each slot whose WAL can be had.
func (l *Legacy) takeSlots(ctx context.Context, files *shutdownfiles.Files, slots slotList, stage *slotWAL) {
	if reason, omitted := files.Omitted[shutdownfiles.Slots]; omitted {
		l.loseSlots(slots.names, errors.New(reason))
		return
	}
	l.staged = stage
	oldest := stage.src.LSN()
	for _, name := range slots.names {
		content := files.Content[shutdownfiles.SlotPath(name)]
		state, err := pg.ReadSlotState(content)
		if err == nil && !state.Persistent {
			continue
		}
		if err == nil && state.Restart != 0 {
			err = stage.fetchFrom(ctx, state.Restart)
		}
		if err != nil {
			l.loseSlots([]string{name}, err)
			continue
		}
		oldest = min(oldest, cmp.Or(state.Restart, oldest))
		l.add(shutdownfiles.SlotPath(name), content)
		l.Slots = append(l.Slots, name)
		l.LogicalSlots = l.LogicalSlots || state.Database != 0
	}
	for _, segment := range stage.filesFrom(oldest) {
		l.Files = append(l.Files, segment)
		l.add(path.Join("pg_wal/archive_status", path.Base(segment.Path)+".done"), nil) // many commands fail on a file that exists
	}
	for _, p := range pathsOf(files, shutdownfiles.Slots) {
		if l.LogicalSlots && strings.HasPrefix(p, "pg_logical/") {
			l.add(p, files.Content[p])
		}
	}
	l.describeSlots()
}

func (l *Legacy) describeSlots() {
	switch n := len(l.Slots); {
	case n == 1:
		l.Kept = append(l.Kept, "1 replication slot")
	case n > 1:
		l.Kept = append(l.Kept, fmt.Sprint(n, " replication slots"))
	}
}
