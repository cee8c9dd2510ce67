package main

import (
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"everpage/wal"
	"everpage/wal/pg"
)

func publishedResults(t *testing.T) results {
	t.Helper()
	r, err := readResults("results.json")
	if err != nil || len(r) == 0 {
		t.Fatalf("results.json has %d releases, error %v", len(r), err)
	}
	return r
}

// The page matches the published results, and no published run failed.
func TestPageIsCurrent(t *testing.T) {
	r := publishedResults(t)
	b, err := os.ReadFile("results.md")
	if err != nil {
		t.Fatal(err)
	}
	if string(b) != render(r) {
		t.Error("results.md does not match results.json: run make reports")
	}
	for _, release := range r {
		if release.Failed > 0 || release.Mismatches > 0 {
			t.Errorf("PostgreSQL %s: %d runs failed, %d mismatches", release.Release, release.Failed, release.Mismatches)
		}
	}
}

// Each type with after-images that a server can write was compared on enough pages of each major.
func TestEveryTypeIsCovered(t *testing.T) {
	sums := publishedResults(t).byMajor()
	for _, major := range pg.Majors() {
		for rmgr := range wal.Rmgr(wal.RmLogicalMessage + 1) {
			for _, name := range recordTypes(major, rmgr) {
				full := rmgr.String() + "/" + name
				if n := sums[int(major)].Types[full].Pages; n < enoughPages && oracleOf(rmgr, name) == image && unreachable[full] == "" {
					t.Errorf("PostgreSQL %d: %d pages of %s were compared, want %d", major, n, full, enoughPages)
				}
			}
		}
	}
}

// A seed names the same settings in every version of this program, so that journals stay valid.
func TestSeedsKeepTheirSettings(t *testing.T) {
	for seed, want := range map[int64]string{
		1400002: "wal_compression=on wal_segment_size=64 checksums=off wal_log_hints=off full_page_writes=on wal_level=logical track_commit_timestamp=off counters=wrapping",
		1500004: "wal_compression=zstd wal_segment_size=16 checksums=off wal_log_hints=on full_page_writes=off wal_level=replica track_commit_timestamp=off",
		1800005: "wal_compression=pglz wal_segment_size=1 checksums=on wal_log_hints=off full_page_writes=on wal_level=replica track_commit_timestamp=on counters=wrapping",
		1850000: "wal_compression=off wal_segment_size=16 checksums=off wal_log_hints=off full_page_writes=on wal_level=replica track_commit_timestamp=on stops=21",
		1980000: "wal_compression=off wal_segment_size=16 checksums=off wal_log_hints=off full_page_writes=on wal_level=replica track_commit_timestamp=on workload=pages",
		1990000: "wal_compression=off wal_segment_size=16 checksums=off wal_log_hints=off full_page_writes=on wal_level=replica track_commit_timestamp=on workload=large",
	} {
		if p := plan(int(seed/seedsPerMajor), int(seed%seedsPerMajor)); p.Seed != seed || p.settings() != want {
			t.Errorf("seed %d is planned as %s, want %s", seed, p, want)
		}
	}
}

func TestMerge(t *testing.T) {
	published := results{{Major: 17, Release: "17.10", Runs: 2, Records: 50}}
	passed, failed := &entry{Major: 17, Server: "17.10", Records: 1}, &entry{Major: 17, Server: "17.10", Records: 1, Mismatches: 1}
	for _, tt := range []struct {
		name    string
		journal []*entry
		want    string
	}{
		{"an unfinished journal changes nothing", []*entry{passed}, "17.10:50/0 "},
		{"a finished journal replaces the total", []*entry{passed, passed}, "17.10:2/0 "},
		{"a failure is always published", []*entry{failed}, "17.10:1/1 "},
		{"another release is added", []*entry{{Major: 17, Server: "17.9", Records: 3}}, "17.9:3/0 17.10:50/0 "},
	} {
		got := ""
		for _, r := range published.merge(tt.journal) {
			got += fmt.Sprintf("%s:%d/%d ", r.Release, r.Records, r.Failed)
		}
		if got != tt.want {
			t.Errorf("%s: got %q, want %q", tt.name, got, tt.want)
		}
	}
}

func TestArrayCoversAllPairs(t *testing.T) {
	for _, major := range pg.Majors() {
		fs := factors(int(major))
		rows := array(fs)
		open := pairs(fs)
		seen := map[string]bool{}
		for _, c := range rows {
			seen[c.text(fs)] = true
			for i := range c {
				for j := i + 1; j < len(c); j++ {
					delete(open, pair{i, j, c[i], c[j]})
				}
			}
		}
		if len(open) > 0 || len(seen) != len(rows) {
			t.Errorf("PostgreSQL %d: %d pairs are in no row, %d rows of %d differ", major, len(open), len(seen), len(rows))
		}
		if len(rows) > 12 {
			t.Errorf("PostgreSQL %d has %d rows", major, len(rows))
		}
	}
}

// A later line of a seed replaces an earlier one.
func TestJournal(t *testing.T) {
	path := filepath.Join(t.TempDir(), "j")
	for _, e := range []*entry{
		{Major: 14, Seed: 1400000, Mismatches: 2, Types: map[string]typeEntry{"Heap/INSERT": {Records: 5, Pages: 3, Mismatches: 2}}},
		{Major: 14, Seed: 1400001, Types: map[string]typeEntry{"Heap/INSERT": {Records: 70, Pages: 60}, "CLOG/TRUNCATE": {Records: 4, Stops: 2}}},
		{Major: 14, Seed: 1400000, Types: map[string]typeEntry{"Heap/INSERT": {Records: 40, Pages: 30}},
			Forms: map[string]typeEntry{"seldom": {Records: 7, Pages: 5, Stops: 1}}},
	} {
		if err := appendJournal(path, e); err != nil {
			t.Fatal(err)
		}
	}
	entries, err := readJournal(path)
	if err != nil {
		t.Fatal(err)
	}
	if len(entries) != 2 || !entries[0].ok() {
		t.Fatalf("%d entries", len(entries))
	}
	text := render(results{}.merge(entries))
	for _, want := range []string{"| INSERT | 110 / 90 | 0 / 0 |", "| TRUNCATE | 4 / 2 |", "short on 15, 16, 17, 18", "| seldom | 7 / 5 / 1 | 0 / 0 / 0 |"} {
		if !strings.Contains(text, want) {
			t.Errorf("the table lacks %q", want)
		}
	}
	wrong := render(results{}.merge([]*entry{{Major: 18, Seed: 1800000, Mismatches: 7, Failed: "x", Types: map[string]typeEntry{"Heap/LOCK": {Records: 9, Pages: 2, Mismatches: 7}}}}))
	if !strings.Contains(wrong, "9 / 2, **7 wrong**") || !strings.Contains(wrong, "7 (1 runs failed)") {
		t.Error("mismatches don't show in the table")
	}
}

// A record's bytes go on behind the page header that lies in it.
func TestRecordBytes(t *testing.T) {
	segment := make([]byte, 2*pg.BlockSize)
	parts, err := recordBytes(segment, pg.BlockSize-10, 30)
	if err != nil || len(parts) != 2 || len(parts[0]) != 10 || &parts[1][0] != &segment[pg.BlockSize+24] || len(parts[1]) != 20 {
		t.Errorf("got %d parts, error %v", len(parts), err)
	}
	if _, err := recordBytes(segment, 2*pg.BlockSize-10, 30); err == nil {
		t.Error("a record that ends in another segment is found whole")
	}
}
