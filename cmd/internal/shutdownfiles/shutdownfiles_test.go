package shutdownfiles

import (
	"crypto/rand"
	"io/fs"
	"maps"
	"slices"
	"strings"
	"testing"
	"testing/fstest"

	"everpage/wal/pg"
)

func dataDirectory() fstest.MapFS {
	dir := fstest.MapFS{}
	for _, p := range slices.Concat(carried, []string{
		"base/5/1259", "pg_wal/a.conf", ".everpage/a.conf", "server.key", "postgresql.auto.conf.tmp", "pg_replslot/s/xid-1-lsn-0-0.spill",
		"pg_replslot/new.tmp/state", "pg_logical/replorigin_checkpoint", pg.ReportFile,
	}) {
		dir[p] = &fstest.MapFile{Data: []byte("# " + p + "\n")}
	}
	return dir
}

var carried = []string{
	"autoprewarm.blocks", "conf.d/a.conf", "pg_hba.conf", "pg_logical/mappings/map-1", "pg_logical/snapshots/0-1.snap", "pg_replslot/s/state",
	"pg_stat/pgstat.stat", "postgresql.auto.conf", "postgresql.conf",
}

func roundTrip(t *testing.T, dir fs.FS, shutdown pg.LSN) *Files {
	t.Helper()
	listing, err := List(dir, shutdown)
	if err != nil {
		t.Fatal(err)
	}
	packed, err := Pack(dir, listing)
	if err != nil || len(packed) > MaxPacked {
		t.Fatalf("%d bytes, error %v", len(packed), err)
	}
	files, err := Unpack(packed)
	if err != nil {
		t.Fatal(err)
	}
	return files
}

func TestFilesOfACleanShutdown(t *testing.T) {
	dir := dataDirectory()
	dir["postgresql.auto.conf"].Data = []byte("primary_conninfo = 'host=a password=hunter2'\n")
	files := roundTrip(t, dir, 100)
	if got := slices.Sorted(maps.Keys(files.Content)); !slices.Equal(got, carried) || files.Shutdown != 100 || len(files.Omitted) > 0 {
		t.Errorf("got %v with %+v", got, files.Manifest)
	}
	if got := string(files.Content["postgresql.auto.conf"]); strings.Contains(got, "hunter2") || !strings.Contains(got, "host=a") {
		t.Errorf("postgresql.auto.conf has %q", got)
	}
}

func TestOnlySlotNamesUntilThePostmasterHasExited(t *testing.T) {
	exiting := dataDirectory()
	exiting["postmaster.pid"] = &fstest.MapFile{}
	for _, files := range []*Files{roundTrip(t, dataDirectory(), 0), roundTrip(t, exiting, 100)} {
		if len(files.Content) > 0 || files.Shutdown != 0 || !slices.Equal(files.Slots, []string{"s"}) {
			t.Errorf("got %+v", files)
		}
	}
}

func TestExternalConfiguration(t *testing.T) {
	dir := dataDirectory()
	dir["pg_hba.conf"] = &fstest.MapFile{Mode: fs.ModeSymlink, Data: []byte("server.key")}
	dir["postmaster.opts"] = &fstest.MapFile{Data: []byte(`postgres "--config-file=/etc/postgresql.conf"`)}
	files := roundTrip(t, dir, 100)
	if !slices.Equal(files.External, []string{"postgresql.conf", "pg_hba.conf"}) || files.Content["pg_hba.conf"] != nil {
		t.Errorf("got %+v", files)
	}
}

func TestALargePartIsOmittedAlone(t *testing.T) {
	incompressible := make([]byte, MaxPacked)
	rand.Read(incompressible)
	for _, content := range [][]byte{incompressible, make([]byte, maxPart+1)} {
		dir := dataDirectory()
		dir["autoprewarm.blocks"].Data = content
		files := roundTrip(t, dir, 100)
		if len(files.Content) != len(carried)-1 || len(files.Omitted) != 1 || !strings.Contains(files.Omitted[Prewarm], "exceed") {
			t.Errorf("got %d files with %+v", len(files.Content), files.Manifest)
		}
	}
}

func TestUnpackTrustsNoName(t *testing.T) {
	foreign := map[string][]byte{"../a.conf": nil, "/etc/a.conf": nil, "global/pg_control": nil, "base/5/1259": nil}
	packed, err := compress(Manifest{}, map[Part]map[string][]byte{Configuration: foreign})
	if err != nil {
		t.Fatal(err)
	}
	if files, err := Unpack(packed); err != nil || len(files.Content) > 0 {
		t.Errorf("got %+v and error %v", files, err)
	}
	if _, err := Unpack(packed[:len(packed)-1]); err == nil {
		t.Error("a truncated pack is accepted")
	}
	packed, err = compress(Manifest{Slots: []string{"../s"}}, nil)
	if err != nil {
		t.Fatal(err)
	}
	if _, err := Unpack(packed); err == nil {
		t.Error("a path is accepted as the name of a slot")
	}
}

func TestReferencedFilesAreCarried(t *testing.T) {
	dir := dataDirectory()
	for p, content := range map[string]string{
		"pg_hba.conf":           "host all @blocked.txt,@server.key,@base/5/1259 all reject\n",
		"blocked.txt":           "alice @lists/more\n",
		"lists/more":            "bob\n",
		"conf.d/a.conf":         "include 'extra.settings'\ninclude_if_exists '/etc/other'\n# include 'unused'\n",
		"conf.d/extra.settings": "work_mem = 1MB\n",
		"conf.d/unused":         "",
	} {
		dir[p] = &fstest.MapFile{Data: []byte(content)}
	}
	files := roundTrip(t, dir, 100)
	want := slices.Concat(carried, []string{"blocked.txt", "conf.d/extra.settings", "lists/more"})
	slices.Sort(want)
	if got := slices.Sorted(maps.Keys(files.Content)); !slices.Equal(got, want) {
		t.Errorf("got %v", got)
	}
}
