package main

import (
	"context"
	"errors"
	"fmt"
	"os"
	"slices"
	"strings"
	"testing"
)

// measuring returns a part that reports one row with the given value and then returns err.
func measuring(name string, value float64, err error) part {
	return part{name: name, run: func(b *bench, _ context.Context) error {
		b.report.add(fmt.Sprintf("%s at %v", name, value), "", true, "", of("x", "MB/s", value))
		return err
	}}
}

// measureInto runs parts as the given commit and saves the results in dir.
func measureInto(ctx context.Context, t *testing.T, dir, commit string, parts ...part) error {
	t.Helper()
	b := &bench{}
	failed := b.measure(ctx, runInfo{Commit: commit}, parts)
	if err := b.report.save(dir); err != nil {
		t.Fatal(err)
	}
	return failed
}

func mustRead(t *testing.T, dir string) *report {
	t.Helper()
	r, err := readReport(dir)
	if err != nil {
		t.Fatal(err)
	}
	return r
}

func TestPageIsCurrent(t *testing.T) {
	r := mustRead(t, ".")
	got, err := os.ReadFile("results.md")
	if err != nil {
		t.Fatal(err)
	}
	if string(got) != r.page() {
		t.Error("results.md does not match results.json: run make reports")
	}
	for _, s := range r.Parts {
		if s.Failed != "" || len(s.Rows) == 0 || !slices.ContainsFunc(parts, func(p part) bool { return p.name == s.Part }) {
			t.Errorf("results.json has incomplete or obsolete results for part %s", s.Part)
		}
	}
}

// A failed part fails the run, but all rows measured before and after the failure are reported.
func TestAPartFails(t *testing.T) {
	dir := t.TempDir()
	err := measureInto(t.Context(), t, dir, "c1", measuring("cost", 1, nil), measuring("node", 2, errors.New("no disk")), measuring("clones", 3, nil))
	if err == nil || err.Error() != "node: no disk" {
		t.Errorf("got error %v", err)
	}
	page := mustRead(t, dir).page()
	for _, want := range []string{"| cost at 1 |", "| node at 2 |", "| clones at 3 |", "FAILED, rows are missing: no disk"} {
		if !strings.Contains(page, want) {
			t.Errorf("the page lacks %q:\n%s", want, page)
		}
	}
}

// A part that is measured again replaces all of its stored rows and its failure. Other parts keep theirs.
func TestOnlyAPart(t *testing.T) {
	dir := t.TempDir()
	if err := measureInto(t.Context(), t, dir, "c1", measuring("node", 1, errors.New("no disk")), measuring("clones", 1, nil)); err == nil {
		t.Fatal("the failure was not reported")
	}
	if err := measureInto(t.Context(), t, dir, "c2", measuring("cost", 2, nil), measuring("node", 2, nil)); err != nil {
		t.Fatal(err)
	}
	var got []string
	for _, s := range mustRead(t, dir).Parts {
		for _, l := range s.Rows {
			got = append(got, l.What+" "+s.Run.Commit+s.Failed)
		}
	}
	if want := []string{"cost at 2 c2", "node at 2 c2", "clones at 1 c1"}; !slices.Equal(got, want) {
		t.Errorf("got %q, want %q", got, want)
	}
}

// An interrupt runs no further parts and leaves the stored results of the interrupted part alone.
func TestInterrupted(t *testing.T) {
	dir := t.TempDir()
	if err := measureInto(t.Context(), t, dir, "c1", measuring("cost", 1, nil)); err != nil {
		t.Fatal(err)
	}
	ctx, cancel := context.WithCancel(t.Context())
	interrupt := part{name: "cost", run: func(*bench, context.Context) error { cancel(); return nil }}
	if err := measureInto(ctx, t, dir, "c2", interrupt, measuring("node", 2, nil)); !errors.Is(err, context.Canceled) {
		t.Errorf("got error %v", err)
	}
	if got := mustRead(t, dir).Parts; len(got) != 1 || got[0].Run.Commit != "c1" || len(got[0].Rows) != 1 {
		t.Errorf("stored results: %+v", got)
	}
}

func TestChoose(t *testing.T) {
	chosen, err := choose([]string{"clones", "cost"})
	if err != nil || len(chosen) != 2 || chosen[0].name != "cost" || chosen[1].name != "clones" {
		t.Errorf("chosen: %v, %v", chosen, err)
	}
	if _, err := choose([]string{"cost", "coost"}); err == nil || !strings.Contains(err.Error(), "coost") {
		t.Errorf("a part that isn't: %v", err)
	}
}
