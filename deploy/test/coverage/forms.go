package main

import (
	"bufio"
	"context"
	"encoding/binary"
	"errors"
	"fmt"
	"io/fs"
	"maps"
	"os"
	"path/filepath"
	"slices"
	"strconv"
	"strings"

	"everpage/deploy/postgres"
	"everpage/deploy/test/pgtest"
	"everpage/redo"
	"everpage/wal"
	"everpage/wal/pg"
	"everpage/wal/waldump"
)

// forms are what WAL and its server look like, a line of text each: "Heap/INSERT block 1 vm". Redo was written for those that are known; a minor release
// may bring others.
type forms map[string]bool

// recordForm is what of a record may be new. Pages and contents are left out, so that a server's WAL has a few thousand of them.
type recordForm struct {
	rmgr     wal.Rmgr
	info     uint8
	length   int    // of the main data
	flags    uint32 // the record's own, see flagsAt
	blocks   [4]blockForm
	moreRefs bool
}

type blockForm struct {
	there     bool
	id        uint8
	fork      pg.ForkNumber
	willInit  bool
	imageInfo uint8
}

// flagsAt tells where in the main data of record types their flags are, and how many bytes they take.
var flagsAt = map[string]struct{ offset, size int }{
	"Heap/INSERT": {2, 1}, "Heap/INSERT+INIT": {2, 1}, "Heap/DELETE": {7, 1}, "Heap/UPDATE": {7, 1}, "Heap/UPDATE+INIT": {7, 1}, "Heap/HOT_UPDATE": {7, 1},
	"Heap/LOCK": {7, 1}, "Heap2/LOCK_UPDATED": {7, 1}, "Heap2/MULTI_INSERT": {0, 1}, "Heap2/MULTI_INSERT+INIT": {0, 1}, "Heap2/VISIBLE": {4, 1},
	"Heap2/PRUNE_ON_ACCESS": {0, 2}, "Heap2/PRUNE_VACUUM_SCAN": {0, 2}, "Heap2/PRUNE_VACUUM_CLEANUP": {0, 2}, "Gin/INSERT": {0, 2}, "Gin/SPLIT": {24, 2},
}

// xactHasInfo is XLOG_XACT_HAS_INFO: behind the time of a commit or an abort is a word of flags.
const xactHasInfo = 0x80

func formOf(rec *wal.Record) recordForm {
	f := recordForm{rmgr: rec.Rmgr, info: rec.Info, length: len(rec.Main)}
	at := flagsAt[typeName(rec.Major, rec.Rmgr, rec.Info)]
	if rec.Rmgr == wal.RmTransaction && rec.Info&xactHasInfo != 0 {
		at.offset, at.size = 8, 4
	}
	if at.size > 0 && len(rec.Main) >= at.offset+at.size {
		var word [4]byte
		copy(word[:], rec.Main[at.offset:at.offset+at.size])
		f.flags = binary.LittleEndian.Uint32(word[:])
	}
	for i := range rec.Blocks {
		if i == len(f.blocks) {
			f.moreRefs = true
			break
		}
		b := &rec.Blocks[i]
		f.blocks[i] = blockForm{there: true, id: b.ID, fork: b.Fork, willInit: b.WillInit}
		if b.HasImage {
			f.blocks[i].imageInfo = b.Image.Info
		}
	}
	return f
}

func typeName(major pg.Major, rmgr wal.Rmgr, info uint8) string {
	return rmgr.String() + "/" + redo.RecordName(major, rmgr, info)
}

// describe adds the form's lines.
func (f recordForm) describe(major pg.Major, to forms) {
	name := typeName(major, f.rmgr, f.info)
	to[name+lengthForm+strconv.Itoa(f.length)] = true
	for bit := range 32 {
		if f.flags&(1<<bit) != 0 {
			to[fmt.Sprintf("%s flag %02x", name, 1<<bit)] = true
		}
	}
	for _, b := range f.blocks {
		if !b.there {
			break
		}
		line := fmt.Sprintf("%s block %d %s", name, b.id, b.fork)
		if b.willInit {
			line += " initialised"
		}
		to[line] = true
		for bit := range 8 {
			if b.imageInfo&(1<<bit) != 0 {
				to[fmt.Sprintf("page images flag %02x", 1<<bit)] = true
			}
		}
	}
	if f.moreRefs {
		to[name+" more blocks"] = true
	}
}

// Types whose main data has more than manyLengths lengths have a list in it: a length more says nothing.
const (
	lengthForm  = " length "
	anyLength   = "any"
	manyLengths = 3
)

// simplify replaces many lengths of a type by one line.
func (f forms) simplify() {
	lengths := map[string][]string{}
	for line := range f {
		if name, _, ok := strings.Cut(line, lengthForm); ok {
			lengths[name] = append(lengths[name], line)
		}
	}
	for name, lines := range lengths {
		if len(lines) <= manyLengths && !f[name+lengthForm+anyLength] {
			continue
		}
		for _, line := range lines {
			delete(f, line)
		}
		f[name+lengthForm+anyLength] = true
	}
}

// formsOf reads a directory of WAL up to its end.
func formsOf(dir string) (forms, error) {
	reader, files, err := waldump.Open(dir, 0, 0)
	if err != nil {
		return nil, err
	}
	defer files.Close()
	seen := map[recordForm]bool{}
	for {
		rec, err := reader.Next()
		if wal.IsEnd(err) {
			break
		}
		if err != nil {
			return nil, err
		}
		seen[formOf(rec)] = true
	}
	all := forms{}
	for f := range seen {
		f.describe(reader.Major(), all)
	}
	all.simplify()
	return all, nil
}

// serverForms are what a running server has beside its records: numbers of its file formats, and settings that a follower may have to know. The files are
// read without our own decoders, so that those of an unknown major are told, too.
func serverForms(ctx context.Context, s *pgtest.Server) (forms, error) {
	settings, err := s.SQL(ctx, "postgres",
		"select name from pg_settings where category ~ '^(Write-Ahead Log|Replication|File Locations|Preset Options)'")
	if err != nil {
		return nil, err
	}
	data := s.DataDir()
	control, err := os.ReadFile(filepath.Join(data, "global", "pg_control"))
	if err != nil {
		return nil, err
	}
	segments, err := pgtest.Segments(filepath.Join(data, "pg_wal"))
	if err != nil || len(segments) == 0 {
		return nil, errors.Join(err, fmt.Errorf("%s has no WAL", data))
	}
	page, err := os.ReadFile(filepath.Join(data, "pg_wal", segments[0]))
	if err != nil {
		return nil, err
	}
	if len(control) < 16 || len(page) < 2 {
		return nil, fmt.Errorf("%s has no whole pg_control or no whole WAL segment", data)
	}
	le := binary.LittleEndian
	all := forms{
		fmt.Sprintf("pg_control version %d", le.Uint32(control[8:])): true,
		fmt.Sprintf("catalog version %d", le.Uint32(control[12:])):   true,
		fmt.Sprintf("WAL page magic %04X", le.Uint16(page)):          true,
	}
	for _, row := range settings {
		all["setting "+row[0]] = true
	}
	return all, nil
}

// inventory is what was ever seen, by major.
type inventory map[int]forms

// readInventory reads lines of a form, a tab and the majors that have it. An inventory that does not exist is empty.
func readInventory(path string) (inventory, error) {
	f, err := os.Open(path)
	if errors.Is(err, fs.ErrNotExist) {
		return inventory{}, nil
	}
	if err != nil {
		return nil, err
	}
	defer f.Close()
	inv := inventory{}
	lines := bufio.NewScanner(f)
	for lines.Scan() {
		form, majors, ok := strings.Cut(lines.Text(), "\t")
		if !ok {
			return nil, fmt.Errorf("%s: line %q names no majors", path, lines.Text())
		}
		for m := range strings.FieldsSeq(majors) {
			major, err := strconv.Atoi(m)
			if err != nil {
				return nil, fmt.Errorf("%s: line %q: %w", path, lines.Text(), err)
			}
			inv.add(major, forms{form: true})
		}
	}
	return inv, lines.Err()
}

func (inv inventory) add(major int, seen forms) {
	if inv[major] == nil {
		inv[major] = forms{}
	}
	maps.Copy(inv[major], seen)
}

// fresh lists which of the forms no server of the major had before; for a major that is new, of the one before it.
func (inv inventory) fresh(major int, seen forms) []string {
	for inv[major] == nil && major > postgres.Oldest {
		major--
	}
	var lines []string
	for form := range seen {
		name, _, isLength := strings.Cut(form, lengthForm)
		if !inv[major][form] && !(isLength && inv[major][name+lengthForm+anyLength]) {
			lines = append(lines, form)
		}
	}
	slices.Sort(lines)
	return lines
}

func (inv inventory) write(path string) error {
	majors := map[string][]string{}
	for _, major := range slices.Sorted(maps.Keys(inv)) {
		inv[major].simplify()
		for form := range inv[major] {
			majors[form] = append(majors[form], strconv.Itoa(major))
		}
	}
	var b strings.Builder
	for _, form := range slices.Sorted(maps.Keys(majors)) {
		fmt.Fprintf(&b, "%s\t%s\n", form, strings.Join(majors[form], " "))
	}
	return os.WriteFile(path, []byte(b.String()), 0o644)
}
