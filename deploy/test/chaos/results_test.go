package main

import (
	"os"
	"path/filepath"
	"strings"
	"testing"
)

func TestPageIsCurrent(t *testing.T) {
	published, err := openJournal("results.json")
	if err != nil {
		t.Fatal(err)
	}
	got, err := os.ReadFile("results.md")
	if err != nil {
		t.Fatal(err)
	}
	if string(got) != page(published.outcomes) {
		t.Error("results.md does not match results.json: run make reports")
	}
	for _, s := range shapes {
		for _, kind := range kindsFor(s) {
			if !published.has(kind, s, 1) {
				t.Errorf("results.json has no passed run of %s on %+v", kind, s)
			}
		}
	}
}

// A new outcome replaces the earlier one of its kind, and a run resumes only past kinds that passed.
func TestJournalKeepsLatestOutcome(t *testing.T) {
	path := filepath.Join(t.TempDir(), "journal.json")
	for _, o := range []outcome{
		{Kind: "kill", Nodes: 3, Replicas: 3, Injections: 20},
		{Kind: "pause", Nodes: 3, Replicas: 3, Injections: 20},
		{Kind: "kill", Nodes: 3, Replicas: 3, Injections: 20, Lost: 1},
	} {
		j, err := openJournal(path)
		if err != nil {
			t.Fatal(err)
		}
		if err := j.add(o); err != nil {
			t.Fatal(err)
		}
	}
	j, err := openJournal(path)
	if err != nil {
		t.Fatal(err)
	}
	if len(j.outcomes) != 2 || j.has("kill", shapes[0], 20) || !j.has("pause", shapes[0], 20) || j.has("pause", shapes[0], 21) {
		t.Errorf("outcomes: %+v", j.outcomes)
	}
	if text := page(j.outcomes); strings.Count(text, "| FAILED |") != 1 || strings.Count(text, "| passed |") != 1 {
		t.Errorf("page:\n%s", text)
	}
}
