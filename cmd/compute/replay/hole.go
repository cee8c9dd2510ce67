package replay

import (
	"context"
	"errors"
	"path/filepath"
	"slices"
	"strings"

	"everpage/cmd/internal/restorecmd"
	"everpage/wal"
	"everpage/wal/pg"
)

// This file tells a hole in the archive from its end. A later segment proves a hole, but a restore command cannot list
// the archive.

const (
	nearProbes = 8
	farProbes  = 125_000
)

// Probed describes what is known about the end of an archive that cannot be listed.
const Probed = "it lacks the next 8 segments, and samples of the next 100000"

// probes returns the segments to try after a missing one: the next 8, and then at a distance that grows by a quarter at a
// time. They can miss WAL that is shorter than a quarter of the hole before it.
func probes(missing wal.Segment, limit uint64) (list []wal.Segment) {
	for distance := uint64(1); distance <= limit; distance += max(1, distance/4) {
		list = append(list, wal.Segment{Timeline: missing.Timeline, Number: missing.Number + distance})
	}
	return list
}

// listed reports whether the last segment of a timeline is known without probing.
func (a *archive) listed(tli pg.TimelineID) bool {
	if a.command.Text == "" {
		return true
	}
	if last, err := wal.ParseSegmentName(a.lastSegment, a.system.SegmentSize); err == nil {
		return last.Timeline <= tli
	}
	return a.known != "" && slices.ContainsFunc(a.dirs, func(dir string) bool { return glob(dir, a.known+"*") != nil })
}

// newest returns the last segment after g on its timeline in each listing that is available.
func (a *archive) newest(g wal.Segment) (list []wal.Segment) {
	size := a.system.SegmentSize
	name := g.Name(size)
	names := []string{a.lastSegment}
	for _, dir := range a.dirs {
		if paths := glob(dir, name[:8]+strings.Repeat("[0-9A-F]", 16)+"*"); paths != nil {
			names = append(names, filepath.Base(slices.Max(paths)))
		}
	}
	for _, file := range names {
		later, err := wal.ParseSegmentName(file[:min(len(file), len(name))], size)
		if err == nil && later.Timeline == g.Timeline && later.Number > g.Number {
			later.Partial = strings.HasSuffix(file, ".partial")
			list = append(list, later)
		}
	}
	return list
}

// findHole returns a *HoleError if a segment after g exists on its timeline. If the command has returned g unfinished, it
// may be reading a server's pg_wal, whose later files are only recycled.
func (a *archive) findHole(ctx context.Context, g wal.Segment, unfinished bool) error {
	size := a.system.SegmentSize
	for _, origin := range a.origins {
		for _, later := range a.laterCandidates(origin, g) {
			f, err := a.openSegment(ctx, origin, later)
			if errors.Is(err, restorecmd.ErrMissing) {
				continue
			}
			if errors.As(err, new(*DamagedError)) {
				return &HoleError{g.Name(size), later.Name(size)}
			}
			if err != nil {
				return err
			}
			written := pageHeader(f, 0).Address == size.Start(later.Number)
			f.Close()
			if written || (origin == fromCommand && !unfinished) {
				return &HoleError{g.Name(size), later.Name(size)}
			}
		}
	}
	return nil
}

// laterCandidates returns the segments after g that an origin may have.
func (a *archive) laterCandidates(origin string, g wal.Segment) []wal.Segment {
	if origin != fromCommand {
		segments, _, _ := wal.ListDir(origin, a.system.SegmentSize) // the directory need not exist
		return slices.DeleteFunc(segments, func(s wal.Segment) bool { return s.Timeline != g.Timeline || s.Number <= g.Number })
	}
	// A command that names the file twice may have a second place to look, which is not listed.
	complete := a.lastSegment != "" || strings.Count(a.command.Text, "%f") == 1
	if a.listed(g.Timeline) && complete {
		return append(probes(g, nearProbes), a.newest(g)...)
	}
	return append(probes(g, farProbes), a.newest(g)...)
}
