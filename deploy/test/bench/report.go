package main

import (
	"cmp"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"text/tabwriter"
)

const resultsFile = "results.json"

// report holds the results of some parts, in the order of parts.
type report struct {
	Parts []section `json:"parts"`
}

// section holds the results of one part. All of its rows come from one run.
type section struct {
	Part   string  `json:"part"`
	Run    runInfo `json:"run"`
	Rows   []row   `json:"rows"`
	Failed string  `json:"failed,omitempty"` // the error that ended the part early
}

func (s *section) empty() bool { return len(s.Rows) == 0 }

// row is one measurement with its baseline, if it has one.
type row struct {
	What     string     `json:"what"`
	Ours     measured   `json:"everpage"`
	Baseline *measured  `json:"baseline,omitempty"` // in the unit of Ours
	Details  []measured `json:"details,omitempty"`  // related values
	Goal     string     `json:"goal,omitempty"`
	Met      *bool      `json:"met,omitempty"`
	Note     string     `json:"note,omitempty"` // method
}

// measured summarizes the repetitions of a measurement.
type measured struct {
	Name   string  `json:"name"`
	Unit   string  `json:"unit"`
	Median float64 `json:"median"`
	Min    float64 `json:"min"`
	Max    float64 `json:"max"`

	Instead string `json:"instead,omitempty"` // is shown in place of the values, if some repetitions have none
}

func of(name, unit string, values ...float64) measured {
	m := measured{Name: name, Unit: unit}
	sorted := slices.Sorted(slices.Values(values))
	if n := len(sorted); n > 0 {
		m.Median, m.Min, m.Max = (sorted[(n-1)/2]+sorted[n/2])/2, sorted[0], sorted[n-1]
	}
	return m
}

// String returns the median, followed by the range if the repetitions differ.
func (m measured) String() string {
	if m.Instead != "" {
		return m.Instead
	}
	s := strings.TrimSpace(number(m.Median) + " " + m.Unit)
	if m.Min != m.Max {
		s += fmt.Sprintf(" (%s–%s)", number(m.Min), number(m.Max))
	}
	return s
}

func number(v float64) string {
	switch {
	case v >= 100:
		return fmt.Sprintf("%.0f", v)
	case v >= 10:
		return fmt.Sprintf("%.1f", v)
	}
	return fmt.Sprintf("%.2f", v)
}

// add appends a row without a baseline to the part that is running.
func (r *report) add(what, goal string, met bool, note string, ours measured, details ...measured) {
	r.appendRow(row{What: what, Ours: ours, Details: details, Goal: goal, Note: note}, met)
}

// compare appends a row with a baseline, and so with a ratio.
func (r *report) compare(what, goal string, met bool, note string, ours, baseline measured, details ...measured) {
	r.appendRow(row{What: what, Ours: ours, Baseline: &baseline, Details: details, Goal: goal, Note: note}, met)
}

func (r *report) appendRow(line row, met bool) {
	if line.Goal != "" {
		line.Met = &met
	}
	s := &r.Parts[len(r.Parts)-1]
	s.Rows = append(s.Rows, line)
	progress("%s", strings.Join(line.cells(), " | "))
}

// section returns the results of a part, or nil.
func (r *report) section(part string) *section {
	if i := slices.IndexFunc(r.Parts, func(s section) bool { return s.Part == part }); i >= 0 {
		return &r.Parts[i]
	}
	return nil
}

// ratio returns Everpage's value divided by the baseline's, or 0 without a baseline.
func (l *row) ratio() float64 {
	if l.Baseline == nil || l.Baseline.Median == 0 {
		return 0
	}
	return l.Ours.Median / l.Baseline.Median
}

// factor formats a ratio with at least two significant digits.
func factor(ratio float64) string {
	if ratio < 0.1 {
		return fmt.Sprintf("%#.2g×", ratio)
	}
	return number(ratio) + "×"
}

var columns = []string{"Measurement", "Everpage", "Baseline", "Ratio", "Details"}

func (l *row) cells() []string {
	var baseline, ratio string
	if l.Baseline != nil {
		baseline = l.Baseline.Name + ": " + l.Baseline.String()
	}
	if l.ratio() != 0 {
		ratio = factor(l.ratio())
	}
	var details []string
	for _, d := range l.Details {
		details = append(details, d.Name+": "+d.String())
	}
	return []string{l.What, l.Ours.String(), baseline, ratio, strings.Join(details, "; ")}
}

// verdict returns the goal, and whether it was missed.
func (l *row) verdict() string {
	if l.Met != nil && !*l.Met {
		return l.Goal + " (missed)"
	}
	return l.Goal
}

// notes returns the method notes. A measurement that is repeated on several databases has its note only once.
func (s *section) notes() []string {
	var notes []string
	for _, l := range s.Rows {
		what, _, _ := strings.Cut(l.What, ": ")
		if note := what + ": " + l.Note + "."; l.Note != "" && !slices.Contains(notes, note) {
			notes = append(notes, note)
		}
	}
	if s.Failed != "" {
		notes = append(notes, "FAILED, rows are missing: "+strings.ReplaceAll(s.Failed, "\n", " "))
	}
	return notes
}

// write prints the report for a terminal. Unlike the page, it includes the goals.
func (r *report) write(w io.Writer) error {
	t := tabwriter.NewWriter(w, 0, 0, 2, ' ', 0)
	for _, s := range r.Parts {
		fmt.Fprintf(t, "%s: %s; commit %s, seed %d\n\n", s.Part, s.Run.machine(), s.Run.revision(), s.Run.Seed)
		fmt.Fprintln(t, strings.Join(columns, "\t")+"\tGoal")
		for _, l := range s.Rows {
			fmt.Fprintln(t, strings.Join(l.cells(), "\t")+"\t"+l.verdict())
		}
		fmt.Fprintf(t, "\n%s\n\n", strings.Join(s.notes(), "\n"))
	}
	return t.Flush()
}

func readReport(dir string) (*report, error) {
	path := filepath.Join(dir, resultsFile)
	b, err := os.ReadFile(path)
	if err != nil {
		return nil, err
	}
	r := &report{}
	if err := json.Unmarshal(b, r); err != nil {
		return nil, fmt.Errorf("%s: %w", path, err)
	}
	return r, nil
}

// save merges the report into the results stored in dir. Each measured part replaces the stored one as a whole.
func (r *report) save(dir string) error {
	stored, err := readReport(dir)
	if errors.Is(err, fs.ErrNotExist) {
		stored, err = &report{}, os.MkdirAll(dir, 0o755)
	}
	if err != nil {
		return err
	}
	var merged report
	for _, p := range parts {
		if s := cmp.Or(r.section(p.name), stored.section(p.name)); s != nil {
			merged.Parts = append(merged.Parts, *s)
		}
	}
	b, err := json.MarshalIndent(merged, "", "  ")
	if err != nil {
		return err
	}
	return os.WriteFile(filepath.Join(dir, resultsFile), append(b, '\n'), 0o644)
}
