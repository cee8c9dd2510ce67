package overlay

import (
	"bytes"
	"compress/gzip"
	"encoding/gob"
	"flag"
	"maps"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"

	"everpage/deploy/test/pgtest"
	"everpage/redo"
	"everpage/wal"
	"everpage/wal/pg"
)

var recordEvicted = flag.Bool("record-evicted", false, "record the missing files of testdata/evicted")

// TestRecordEvictedPages never replaces a file, because each stands for the mounts of released versions.
func TestRecordEvictedPages(t *testing.T) {
	if !*recordEvicted {
		t.Skip("requires -record-evicted")
	}
	workload, err := os.ReadFile("testdata/evicted/workload.sql")
	noError(t, err)
	for _, major := range pg.Majors() {
		if _, err := os.Stat(fixturePath(major)); err == nil {
			continue
		}
		r := newFixtureRecorder(t, major)
		var stages []fixtureStage
		for statement := range strings.Lines(string(workload)) {
			r.server.MustSQL(t, "postgres", statement)
			if statement == "checkpoint;\n" {
				stages = append(stages, r.stage())
			}
		}
		var content bytes.Buffer
		packed := gzip.NewWriter(&content)
		noError(t, gob.NewEncoder(packed).Encode(stages))
		noError(t, packed.Close())
		noError(t, os.WriteFile(fixturePath(major), content.Bytes(), 0o644))
	}
}

type fixtureRecorder struct {
	t      *testing.T
	server *pgtest.Server
	nodes  redonePages
	next   pg.LSN // the first record of the next stage
}

func newFixtureRecorder(t *testing.T, major pg.Major) *fixtureRecorder {
	settings := map[string]string{"autovacuum": "off", "wal_log_hints": "off", "wal_consistency_checking": "", "full_page_writes": "on"}
	config := pgtest.Config{Major: int(major), Settings: settings}
	if fixtureHasChecksums(major) {
		config.InitdbArgs = []string{"--data-checksums"}
	} else if major >= 18 {
		config.InitdbArgs = []string{"--no-data-checksums"}
	}
	r := &fixtureRecorder{t: t, server: pgtest.New(t, config), nodes: redonePages{major: major, pages: map[pg.PageKey]pg.Page{}}}
	r.next = r.control().CheckPoint
	return r
}

func (r *fixtureRecorder) file(name string) []byte {
	content, err := os.ReadFile(filepath.Join(r.server.DataDir(), name))
	noError(r.t, err)
	return content
}

func (r *fixtureRecorder) control() pg.ControlFile {
	control, err := pg.ReadControl(r.file("global/pg_control"))
	noError(r.t, err)
	return control
}

// records reads on to the last checkpoint.
func (r *fixtureRecorder) records() (records []fixtureRecord) {
	control := r.control()
	size := wal.SegmentSize(control.WALSegmentSize)
	dir, err := wal.OpenDir(r.server.WALDir(), size, wal.History{Timeline: 1})
	noError(r.t, err)
	defer dir.Close()
	reader, err := wal.NewReader(dir, wal.ReaderOptions{SegmentSize: size})
	noError(r.t, err)
	reader.Seek(r.next)
	r.next = control.CheckPoint
	for reader.Position() < r.next {
		rec, err := reader.Next()
		noError(r.t, err)
		if slices.ContainsFunc(rec.Blocks, func(b wal.Block) bool { return inFixture(b.PageKey) }) {
			raw := bytes.Clone(rec.Raw)
			clear(raw[8:16])  // xl_prev and
			clear(raw[20:24]) // xl_crc do not compress
			records = append(records, fixtureRecord{End: rec.End, Raw: raw})
		}
	}
	return records
}

func (r *fixtureRecorder) stage() fixtureStage {
	stage := fixtureStage{Records: r.records()}
	stage.Versions = r.nodes.replay(r.t, stage.Records)
	var differences []difference
	methods := map[redo.AccessMethod]int{}
	for _, key := range slices.SortedFunc(maps.Keys(r.nodes.pages), pg.PageKey.Compare) {
		page := pageAt(r.file(r.nodes.major.RelationPath(key.RelFork, 0)), int(key.Block))
		remote := r.nodes.read(key)
		if redo.ComparePages(key, remote, page, new(redo.CheckScratch)) == redo.PagesDiffer {
			r.t.Fatalf("%s differs from the server's page", key)
		}
		adoptFreeSpace(page, remote, int(page.Upper()))
		methods[redo.MethodOf(page)]++
		diff, ok := differenceOf(pg.BlockNumber(len(differences)), page, remote)
		if !ok {
			r.t.Fatalf("%s cannot be evicted", key)
		}
		differences = append(differences, diff)
		stage.Evicted = append(stage.Evicted, key)
	}
	r.t.Logf("PostgreSQL %d: %d records, evicted pages: %v", r.nodes.major, len(stage.Records), methods)
	stage.Differences = encodeOldDifferences(differences, len(differences))
	return stage
}
