package main

import (
	"bytes"
	"cmp"
	"encoding/json"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"slices"
	"strings"
)

// total is the sum of the runs on one minor release, or on several releases.
type total struct {
	Major      int                  `json:"major"`
	Release    string               `json:"release"`
	Runs       int                  `json:"runs"`
	Failed     int                  `json:"failed,omitempty"` // runs
	Stops      int                  `json:"stops"`
	Records    uint64               `json:"records"`
	Compared   uint64               `json:"compared"`
	Final      uint64               `json:"final"`
	Objects    uint64               `json:"objects"`
	Mismatches uint64               `json:"mismatches"`
	Types      map[string]typeEntry `json:"types"`
	Forms      map[string]typeEntry `json:"forms"`
}

// results are the published totals, one for each minor release, oldest first.
type results []*total

// sum adds up the releases that match.
func (r results) sum(match func(*total) bool) *total {
	sum := &total{Types: map[string]typeEntry{}, Forms: map[string]typeEntry{}}
	for _, t := range r {
		if !match(t) {
			continue
		}
		sum.Runs += t.Runs
		sum.Failed += t.Failed
		sum.Stops += t.Stops
		sum.Records += t.Records
		sum.Compared += t.Compared
		sum.Final += t.Final
		sum.Objects += t.Objects
		sum.Mismatches += t.Mismatches
		add(sum.Types, t.Types)
		add(sum.Forms, t.Forms)
	}
	return sum
}

func add(sums, of map[string]typeEntry) {
	for name, n := range of {
		sum := sums[name]
		sum.Records += n.Records
		sum.Pages += n.Pages
		sum.Mismatches += n.Mismatches
		sum.Stops += n.Stops
		sums[name] = sum
	}
}

// merge returns the results updated from a journal. The journal replaces a release's total only if it has at least as
// many runs of that release, or a failed one. An unfinished journal therefore never reduces the published coverage, and
// a failure is never hidden.
func (r results) merge(journal []*entry) results {
	byRelease := map[string]results{}
	for _, e := range journal {
		t := &total{Major: e.Major, Runs: 1, Stops: e.Stops, Records: e.Records, Compared: e.Compared, Final: e.Final,
			Objects: e.Objects, Mismatches: e.Mismatches, Types: e.Types, Forms: e.Forms}
		if !e.ok() {
			t.Failed = 1
		}
		byRelease[e.release()] = append(byRelease[e.release()], t)
	}
	merged := slices.Clone(r)
	for release, runs := range byRelease {
		t := runs.sum(func(*total) bool { return true })
		t.Major, t.Release = runs[0].Major, release
		switch i := slices.IndexFunc(merged, func(old *total) bool { return old.Release == release }); {
		case i < 0:
			merged = append(merged, t)
		case t.Runs >= merged[i].Runs || t.Failed > 0:
			merged[i] = t
		}
	}
	slices.SortFunc(merged, func(a, b *total) int { // 17.9 before 17.10
		return cmp.Or(a.Major-b.Major, len(a.Release)-len(b.Release), strings.Compare(a.Release, b.Release))
	})
	return merged
}

// readResults reads published results. A file that does not exist is empty.
func readResults(path string) (r results, err error) {
	b, err := os.ReadFile(path)
	if errors.Is(err, fs.ErrNotExist) {
		return nil, nil
	}
	if err != nil {
		return nil, err
	}
	if err := json.Unmarshal(b, &r); err != nil {
		return nil, fmt.Errorf("%s: %w", path, err)
	}
	return r, nil
}

// write stores the results with one line for each release.
func (r results) write(path string) error {
	lines := make([][]byte, len(r))
	for i, t := range r {
		var err error
		if lines[i], err = json.Marshal(t); err != nil {
			return err
		}
	}
	return os.WriteFile(path, fmt.Appendf(nil, "[\n%s\n]\n", bytes.Join(lines, []byte(",\n"))), 0o644)
}
