package main

import (
	"cmp"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"strconv"
	"strings"
	"time"
)

// result is the outcome of a part's last attempt.
type result string

const (
	notRun      result = "not run"
	interrupted result = "interrupted" // recorded when an attempt begins, so that it needs no signal handler
	failed      result = "failed"
	passed      result = "passed"
)

// record is what the journal knows of a part.
type record struct {
	Result   result
	Commit   string
	Duration time.Duration
	Failures int // of all attempts; a later one can pass just because of its seed
}

// journal keeps the results of a release check as a table in the repository, so that they outlast the machine.
type journal struct {
	page        string // the file with the table
	logs        string // a directory
	lastRelease string // a table for another one counts as empty
	parts       []part
}

// logPath numbers the logs so that no attempt overwrites that of a failure, which has its seed.
func (j journal) logPath(p part, r record) string {
	return filepath.Join(j.logs, fmt.Sprintf("%s.%d.log", p.name, r.Failures+1))
}

// heading is all of the page before the first row.
func (j journal) heading() string {
	return "# Results of the release check\n\n" +
		"[`make release-check`](../../../docs/CONTRIBUTING.md#ci-and-the-release-check) writes this table, for the release that follows " + j.lastRelease + ".\n\n" +
		"| Part | Major | Result | Commit | Time | Failed attempts |\n|---|---|---|---|---|---|\n"
}

func (j journal) read(p part) (record, error) {
	records, err := j.readAll()
	if err != nil {
		return record{}, err
	}
	return records[p.name], nil
}

// readAll returns a record for each part, by its name.
func (j journal) readAll() (map[string]record, error) {
	records := map[string]record{}
	for _, p := range j.parts {
		records[p.name] = record{Result: notRun}
	}
	text, err := os.ReadFile(j.page)
	if errors.Is(err, fs.ErrNotExist) {
		return records, nil
	}
	if err != nil {
		return nil, err
	}
	rows, isCurrent := strings.CutPrefix(string(text), j.heading())
	if !isCurrent {
		return records, nil
	}
	for row := range strings.Lines(rows) {
		name, r, err := parseRow(row)
		if err != nil {
			return nil, fmt.Errorf("%s: %q: %w; delete the row to repeat its part", j.page, row, err)
		}
		records[name] = r
	}
	return records, nil
}

func parseRow(row string) (name string, r record, err error) {
	fields := strings.Split(strings.Trim(row, "| \n"), " | ")
	if len(fields) != 6 {
		return "", record{}, errors.New("expected 6 cells")
	}
	r = record{Result: result(fields[2]), Commit: fields[3]}
	r.Duration, err = time.ParseDuration(fields[4])
	if err != nil {
		return "", record{}, err
	}
	r.Failures, err = strconv.Atoi(fields[5])
	return fields[0], r, err
}

func (j journal) write(p part, r record) error {
	records, err := j.readAll()
	if err != nil {
		return err
	}
	records[p.name] = r
	var text strings.Builder
	text.WriteString(j.heading())
	for _, p := range j.parts {
		fmt.Fprintf(&text, "| %s |\n", strings.Join(cells(p, records[p.name]), " | "))
	}
	temporary := j.page + ".new"
	if err := os.WriteFile(temporary, []byte(text.String()), 0o644); err != nil {
		return err
	}
	return os.Rename(temporary, j.page)
}

// cells returns the row of a part.
func cells(p part, r record) []string {
	major := "-"
	if p.major != 0 {
		major = strconv.Itoa(p.major)
	}
	return []string{p.name, major, string(r.Result), cmp.Or(r.Commit, "-"), r.Duration.String(), strconv.Itoa(r.Failures)}
}
