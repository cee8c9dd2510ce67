package keptfiles

import (
	"context"
	"io/fs"
	"maps"
	"reflect"
	"slices"
	"strings"
	"testing"
	"testing/fstest"

	"everpage/deploy/test/randtest"
)

func TestPartOf(t *testing.T) {
	layout := Layout{LogDirectories: []string{"var/logs"}}
	for part, paths := range map[Part]string{
		Configuration: "postgresql.conf postgresql.auto.conf conf.d conf.d/a.conf server.key own/data.csv var var/logs2 corefile everpage.notices/slots",
		Slots:         "pg_replslot/cdc pg_replslot/cdc/state",
		Snapshots:     "pg_logical/snapshots/0-16B3740.snap",
		Mappings:      "pg_logical/mappings/map-5-4eb-0_16B3740-2d5-2d6",
		Archive:       "pg_wal/archive_status/00000002.history.ready",
		Statistics:    "pg_stat/pgstat.stat autoprewarm.blocks",
		Unlogged:      UnloggedFile,
		"": "PG_VERSION base/5/16384 base/5/own.conf global/pg_control pg_wal pg_wal/000000010000000000000001 pg_xact/0000 pg_logical " +
			"pg_logical/replorigin_checkpoint pg_replslot/cdc.tmp pg_replslot/cdc.tmp/state pg_replslot/cdc/state.tmp " +
			"pg_replslot/cdc/xid-7-lsn-0-0.spill pg_logical/snapshots/0-1.snap.7.tmp postgresql.auto.conf.tmp postmaster.pid standby.signal " +
			"backup_label core core.12 log/a.csv var/logs/a.csv own/a.log .s.PGSQL.5432.lock .everpage/origin.json",
	} {
		for p := range strings.FieldsSeq(paths) {
			if got := layout.PartOf(p); got != part {
				t.Errorf("%s: got %q, want %q", p, got, part)
			}
		}
	}
}

func TestFilesReturnByteForByte(t *testing.T) {
	rng := randtest.New(t)
	large := make([]byte, 3*ChunkSize)
	for i := range large {
		large[i] = byte(rng.Uint32())
	}
	dir := fstest.MapFS{
		"own":                             {Mode: fs.ModeDir | 0o750},
		"own/" + strings.Repeat("é", 100): {Data: large, Mode: 0o640},
		"empty":                           {Data: []byte{}, Mode: 0o400},
		"link":                            {Data: []byte("/etc/site.conf"), Mode: fs.ModeSymlink | 0o777},
		"pipe":                            {Mode: fs.ModeNamedPipe},
		"base/1/1259":                     {},
	}
	contents, err := Layout{}.Read(dir, Configuration, 0)
	if err != nil {
		t.Fatal(err)
	}
	pack, err := Pack(contents.Files)
	if err != nil {
		t.Fatal(err)
	}
	chunks, record := Split(Configuration, pack)
	get := func(_ context.Context, hash string) ([]byte, error) {
		return chunks[slices.Index(record.Chunks, hash)], nil
	}
	joined, err := Join(t.Context(), record, get)
	if err != nil {
		t.Fatal(err)
	}
	files, err := Unpack(joined)
	if err != nil || len(files) != 4 {
		t.Fatalf("got %d files, and error %v", len(files), err)
	}
	for _, f := range files {
		if want := dir[f.Path]; f.Mode != want.Mode || string(f.Content) != string(want.Data) {
			t.Errorf("%s differs", f.Path)
		}
	}
	chunks[1][7]++
	if _, err := Join(t.Context(), record, get); err == nil {
		t.Error("a corrupt chunk was accepted")
	}
}

func TestOversizedFileCostsOnlyItself(t *testing.T) {
	dir := fstest.MapFS{"postgresql.conf": {}, "dump.sql": {Data: make([]byte, 2*MaxBytes+1)}}
	contents, err := Layout{}.Read(dir, Configuration, 0)
	if notices := NoticesIn(contents); err != nil || len(contents.Files) != 1 || len(notices) != 1 || !strings.Contains(notices[0].Text, "dump.sql") {
		t.Errorf("got %d files, the notices %v and error %v", len(contents.Files), notices, err)
	}
}

func TestSettingsFollowTheirIncludes(t *testing.T) {
	file := func(text string) *fstest.MapFile { return &fstest.MapFile{Data: []byte(text)} }
	dir := fstest.MapFS{
		"postgresql.conf":      file("include_dir 'conf.d'\ninclude = '/db/data/site'\ninclude '/etc/site'\ninclude_if_exists 'none'\n"),
		"conf.d/a.conf":        file("log_directory = 'a'\ninclude '../postgresql.conf'\n"),
		"conf.d/a.conf.orig":   file("port = 1\n"),
		"site":                 file("work_mem = 1MB\n"),
		"postgresql.auto.conf": file("log_directory = '/db/data/b'\n"),
		"postmaster.opts":      file(`postgres "-c" "log_directory=c"`),
	}
	files := slices.Sorted(maps.Keys(ReadSettings(dir, "/db/data").Files))
	if want := []string{"conf.d/a.conf", "postgresql.auto.conf", "postgresql.conf", "site"}; !slices.Equal(files, want) {
		t.Errorf("got %v, want %v", files, want)
	}
	if got := (Layout{}).WithLogsOf(dir, "/db/data"); !reflect.DeepEqual(got.LogDirectories, []string{"b", "c"}) {
		t.Errorf("got %v", got)
	}
}
