package main

import (
	"errors"
	"os"
	"strings"
	"testing"
)

// trial is a release check of the parts a, b and c. A part fails while the file "broken-NAME" exists.
type trial struct {
	check
	t *testing.T
}

func newTrial(t *testing.T) *trial {
	t.Chdir(t.TempDir())
	c := check{commit: func() (string, error) { return "first", nil }}
	for _, name := range []string{"a", "b", "c"} {
		script := command{"sh", "-c", `printf $0 >>ran; test ! -e broken-$0`, name}
		c.parts = append(c.parts, part{name: name, commands: []command{script}})
	}
	c.journal = journal{page: "results.md", logs: ".", lastRelease: "0.7", parts: c.parts}
	return &trial{check: c, t: t}
}

// expect runs the check, and compares the parts that ran, its result, and the beginnings of rows in its table.
func (tr *trial) expect(selection, wantRan string, want result, rows ...string) {
	tr.t.Helper()
	if err := os.WriteFile("ran", nil, 0o644); err != nil {
		tr.t.Fatal(err)
	}
	var output strings.Builder
	tr.output = &output
	if err := tr.run(selection); (err == nil) != (want == passed) {
		tr.t.Errorf("the check should have %s: %v", want, err)
	}
	if ran, err := os.ReadFile("ran"); err != nil || string(ran) != wantRan {
		tr.t.Errorf("ran %q, want %q: %v", ran, wantRan, err)
	}
	words := strings.Join(strings.Fields(output.String()), " ")
	for _, row := range rows {
		if !strings.Contains(words, row) {
			tr.t.Errorf("no row %q in:\n%s", row, &output)
		}
	}
}

func TestCheckContinuesAfterAFailureAndRepeatsOnlyThatPart(t *testing.T) {
	tr := newTrial(t)
	if err := os.WriteFile("broken-b", nil, 0o644); err != nil {
		t.Fatal(err)
	}
	tr.expect("", "abc", failed, "b - failed first", "c - passed first")

	if err := os.Remove("broken-b"); err != nil {
		t.Fatal(err)
	}
	tr.commit = func() (string, error) { return "second", nil }
	tr.expect("", "b", passed, "a - passed first", "b - passed second")
	if log, err := os.ReadFile("b.1.log"); err != nil || !strings.Contains(string(log), "exit status 1") {
		t.Errorf("the log of the failure is %q: %v", log, err)
	}
}

func TestPartThatDidNotRunFailsTheCheck(t *testing.T) {
	tr := newTrial(t)
	tr.expect("c,a", "ca", failed, "b - not run")
	tr.expect("a,unknown", "", failed)
	tr.expect("", "b", passed)
}

func TestInterruptedRepetitionDoesNotKeepEarlierResults(t *testing.T) {
	tr := newTrial(t)
	tr.expect("", "abc", passed)
	attempts := 0
	tr.commit = func() (string, error) {
		attempts++
		if attempts == 2 {
			return "", errors.New("interrupted")
		}
		return "second", nil
	}
	tr.expect("all", "a", failed)
	tr.expect("", "bc", passed, "c - passed second")
}

func TestResultsCountOnlyForTheirRelease(t *testing.T) {
	tr := newTrial(t)
	tr.expect("", "abc", passed)
	tr.journal.logs = t.TempDir() // as on another machine
	tr.expect("", "", passed, "c - passed first")
	tr.journal.lastRelease = "0.8"
	tr.expect("b", "b", failed, "a - not run")
}

func TestDamagedRowIsRefused(t *testing.T) {
	tr := newTrial(t)
	if err := os.WriteFile(tr.journal.page, []byte(tr.journal.heading()+"| a | - | passed |\n"), 0o644); err != nil {
		t.Fatal(err)
	}
	tr.expect("", "", failed)
}
