package overlay

import (
	"bytes"
	"compress/gzip"
	"encoding/gob"
	"fmt"
	"os"
	"testing"

	"github.com/cespare/xxhash/v2"

	"everpage/redo"
	"everpage/wal"
	"everpage/wal/pg"
)

// fixtureStage has the WAL up to a checkpoint of a real server, and that server's pages as eviction stored them there.
type fixtureStage struct {
	Records []fixtureRecord
	// Versions has a digest of all page versions that each resource manager made, since a base can be at any record.
	Versions map[wal.Rmgr]uint64
	Evicted  []pg.PageKey
	// Differences is a file of formats 2 and 3, in which block i belongs to Evicted[i].
	Differences []byte
}

type fixtureRecord struct {
	End pg.LSN
	Raw []byte
}

func fixturePath(major pg.Major) string { return fmt.Sprintf("testdata/evicted/%d.gob.gz", major) }

func fixtureHasChecksums(major pg.Major) bool { return major%2 == 0 }

func inFixture(key pg.PageKey) bool { return key.Rel >= pg.FirstNormalOid && key.Fork == pg.MainFork }

func noError(t *testing.T, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}

// redonePages stands in for the nodes.
type redonePages struct {
	major pg.Major
	pages map[pg.PageKey]pg.Page
}

// replay applies records, and returns what fixtureStage.Versions pins.
func (r redonePages) replay(t *testing.T, records []fixtureRecord) map[wal.Rmgr]uint64 {
	versions := map[wal.Rmgr]uint64{}
	state := redo.ControlState{WALLogHints: fixtureHasChecksums(r.major)}
	var changes redo.Changes
	for _, stored := range records {
		var rec wal.Record
		noError(t, wal.Decode(&rec, r.major, stored.Raw))
		rec.End = stored.End
		noError(t, redo.Extract(&rec, &state, &changes))
		for _, change := range changes.Pages {
			if inFixture(change.Key) {
				r.apply(t, change)
				versions[rec.Rmgr] += xxhash.Sum64(r.pages[change.Key])
			}
		}
	}
	return versions
}

func (r redonePages) apply(t *testing.T, change redo.PageChange) {
	if change.Kind != redo.KindDelta {
		r.pages[change.Key] = make(pg.Page, pg.BlockSize)
	}
	if change.Kind == redo.KindImage {
		copy(r.pages[change.Key], change.Image)
		return
	}
	_, err := redo.Apply(r.pages[change.Key], &change.Delta, change.Kind == redo.KindInit)
	noError(t, err)
}

// read returns a page as readAtBase does.
func (r redonePages) read(key pg.PageKey) pg.Page {
	page := bytes.Clone(r.pages[key])
	d := Dir{origin: Origin{Checksums: fixtureHasChecksums(r.major)}}
	d.setChecksum(page, key.Block)
	return page
}

func (s *fixtureStage) differences(t *testing.T) []difference {
	n := pg.BlockNumber(len(s.Evicted))
	stored := &memFile{newMemDisk(), &inode{data: s.Differences}}
	list, err := readOldDifferences(stored, &pageMap{limit: n, state: bytes.Repeat([]byte{pageEvicted}, int(n))}, 0, n)
	if err != nil || len(list) != int(n) {
		t.Fatalf("%d of %d differences were read: %v", len(list), n, err)
	}
	return list
}

func readFixture(t *testing.T, major pg.Major) (stages []fixtureStage) {
	content, err := os.ReadFile(fixturePath(major))
	if err != nil {
		t.Fatalf("%v; for a new major version, run TestRecordEvictedPages with -record-evicted", err)
	}
	unpacked, err := gzip.NewReader(bytes.NewReader(content))
	noError(t, err)
	noError(t, gob.NewDecoder(unpacked).Decode(&stages))
	return stages
}

func TestEvictedPagesSurviveAnUpgrade(t *testing.T) {
	const why = "Mounts store an evicted page as an XOR with redo's exact bytes, including free space, padding and hints. " +
		"After an upgrade to this code, a primary could not read such pages. Do not record the fixture again: " +
		"see docs/internals/mounts.md#differences."
	for _, major := range pg.Majors() {
		nodes := redonePages{major: major, pages: map[pg.PageKey]pg.Page{}}
		for _, stage := range readFixture(t, major) {
			versions := nodes.replay(t, stage.Records)
			for rmgr, want := range stage.Versions {
				if versions[rmgr] != want {
					t.Errorf("PostgreSQL %d: the pages after %s records have changed", major, rmgr)
				}
			}
			for i, diff := range stage.differences(t) {
				if key := stage.Evicted[i]; !diff.apply(nodes.read(key)) {
					t.Errorf("PostgreSQL %d: cannot rebuild the %s page %s", major, redo.MethodOf(nodes.read(key)), key)
				}
			}
			if t.Failed() {
				t.Fatal(why)
			}
		}
	}
}
