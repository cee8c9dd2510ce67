package chunk

import (
	"errors"
	"fmt"
	"os"
)

// This file manages the FORMAT file. A new version is durable before any data in that format is written.

// FormatVersion is the newest format of a store's directory. Open rejects later ones with ErrFormat.
const FormatVersion = 4

// plainVersion is the format without compressed images and the sparse transaction index, and the oldest that Open
// accepts.
const plainVersion = 3

const formatFile, formatText = "FORMAT", "everpage store %d\nsegment blocks %d\nshards %d\n"

func writeFormat(s *Store) error {
	return writeFile(s.fs, s.opt.Dir, formatFile, fmt.Sprintf(formatText, FormatVersion, s.opt.SegmentBlocks, s.opt.Shards))
}

// checkFormat reads the format marker, or writes it in a new directory.
func checkFormat(s *Store) error {
	b, err := readFile(s.fs, s.fs.PathJoin(s.opt.Dir, formatFile))
	if errors.Is(err, os.ErrNotExist) {
		if _, err := s.fs.Stat(s.fs.PathJoin(s.opt.Dir, "pebble")); err == nil {
			return fmt.Errorf("page store %s: %w: the file FORMAT is missing", s.opt.Dir, ErrFormat)
		}
		return writeFormat(s)
	}
	if err != nil {
		return fmt.Errorf("open page store: %w", err)
	}
	var version int
	var blocks, shards uint32
	n, err := fmt.Sscanf(string(b), formatText, &version, &blocks, &shards)
	switch {
	case n > 0 && (version > FormatVersion || version < 1):
		return fmt.Errorf("page store %s: %w: it has version %d, but this release supports up to %d; use the newer release", s.opt.Dir, ErrFormat, version, FormatVersion)
	case n > 0 && version < plainVersion:
		return fmt.Errorf("page store %s: %w: version %d, written by an early release, is no longer supported; import the database again", s.opt.Dir, ErrFormat, version)
	case err != nil:
		return fmt.Errorf("page store %s: %w: FORMAT contains %q", s.opt.Dir, ErrFormat, b)
	case shards != s.opt.Shards:
		return fmt.Errorf("page store %s was created with %d shards and cannot be opened with %d", s.opt.Dir, shards, s.opt.Shards)
	case blocks != s.opt.SegmentBlocks:
		return fmt.Errorf("page store %s was created with chunks of %d blocks and cannot be opened with %d", s.opt.Dir, blocks, s.opt.SegmentBlocks)
	}
	if version == FormatVersion {
		return nil
	}
	return writeFormat(s) // the existing images stay as they are
}
