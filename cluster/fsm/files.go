package fsm

import (
	"bytes"
	"cmp"
	"path/filepath"
	"slices"

	"everpage/cluster/command"
	"everpage/wal/pg"
)

// The configuration files of a server are in its base backup. What they are later no WAL tells: nodes ask the server, and agree on it here.

// Size limits for stored configuration files, in compressed bytes.
const (
	MaxFilesVersion = 256 << 10 // of one version
	maxFiles        = 512 << 10 // of all of them
)

func (s *State) keepFiles(c *command.KeepFiles) error {
	b := s.Branch(c.Branch)
	switch {
	case c.Branch == 0 || c.LSN == 0:
		return never("configuration files need a lineage and an LSN")
	case filesBytes(c.Files) > MaxFilesVersion:
		return never("configuration files of %d bytes, %d are allowed", filesBytes(c.Files), MaxFilesVersion)
	case b == nil:
		return refuse("lineage %d does not exist", c.Branch)
	}
	for _, f := range c.Files {
		if !filepath.IsLocal(string(f.Path)) {
			return never("%q is no path below a data directory", f.Path)
		}
	}
	v := c.FilesVersion
	s.Files = slices.Clone(s.Files)
	for _, old := range s.Files {
		if old.Branch == v.Branch {
			v.LSN = max(v.LSN, old.LSN)
		}
	}
	s.Files = append(s.Files, v)
	s.boundFiles()
	return nil
}

func filesBytes(files []command.File) (n int) {
	for _, f := range files {
		n += len(f.Path) + len(f.Content)
	}
	return n
}

// boundFiles merges the oldest versions into those that follow them until there is room.
func (s *State) boundFiles() {
	total := 0
	for _, v := range s.Files {
		total += filesBytes(v.Files)
	}
	for i := 0; total > maxFiles && i < len(s.Files); {
		old := s.Files[i]
		j := slices.IndexFunc(s.Files[i+1:], func(v command.FilesVersion) bool { return v.Branch == old.Branch })
		if j < 0 {
			i++
			continue
		}
		next := &s.Files[i+1+j]
		total -= filesBytes(old.Files) + filesBytes(next.Files)
		next.Files = overlay(old.Files, next.Files)
		total += filesBytes(next.Files)
		next.Since = cmp.Or(old.Since, old.LSN)
		s.Files = slices.Delete(s.Files, i, i+1)
	}
}

// overlay is what two versions say together; the newer one wins.
func overlay(old, newer []command.File) []command.File {
	out := slices.Clone(newer)
	for _, f := range old {
		if !slices.ContainsFunc(newer, func(n command.File) bool { return bytes.Equal(n.Path, f.Path) }) {
			out = append(out, f)
		}
	}
	return out
}

// FilesAt returns the configuration files that differ at an LSN from those of the base backup. known reports whether
// the server was ever asked. partly is set if only its settings are known, or if the version for that LSN was
// discarded.
func (s *State) FilesAt(branch uint32, at pg.LSN) (files []command.File, known, partly bool) {
	line := s.Line(branch)
	for i, b := range line {
		upTo := at
		if i+1 < len(line) {
			upTo = min(at, line[i+1].Fork)
		}
		for _, v := range s.Files {
			if v.Branch != b.Number {
				continue
			}
			known = true
			switch {
			case v.LSN <= upTo:
				files, partly = overlay(files, v.Files), v.Partly
			case v.Since != 0 && v.Since <= upTo: // those that follow are the nearest
				files, partly = overlay(files, v.Files), true
			}
		}
	}
	return files, known, partly
}
