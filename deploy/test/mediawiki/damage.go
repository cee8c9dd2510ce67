package mediawiki

// This file asks MediaWiki what it has, and compares that with the good work. The traffic waits meanwhile.

import (
	"encoding/xml"
	"fmt"
	"maps"
	"net/url"
	"slices"
	"strings"
)

// Damage describes each article whose exported history or current revision is not that of the good work.
func (w *Wiki) Damage() []string {
	w.mu.Lock()
	defer w.mu.Unlock()
	histories := w.export("--full")
	current := w.export("--current")
	var damage []string
	for _, title := range slices.Sorted(maps.Keys(w.good)) {
		want := w.good[title]
		switch {
		case !slices.EqualFunc(histories[title], want, sameRevision):
			damage = append(damage, fmt.Sprintf("%s has another history: %d revisions for %d", title, len(histories[title]), len(want)))
		case !slices.EqualFunc(current[title], want[len(want)-1:], sameRevision):
			damage = append(damage, fmt.Sprintf("%s has the current revision %q", title, current[title]))
		}
	}
	return damage
}

func sameRevision(a, b Revision) bool {
	return a.User+a.IP == b.User+b.IP && a.Summary == b.Summary && a.Text == b.Text
}

func (w *Wiki) export(flag string) map[string][]Revision {
	var d dump
	if err := xml.Unmarshal([]byte(w.Run("maintenance/dumpBackup.php", "--quiet", flag)), &d); err != nil {
		w.t.Fatal(err)
	}
	revisions := map[string][]Revision{}
	for _, a := range d.Articles {
		revisions[a.Title] = a.Revisions
	}
	return revisions
}

// WrongPages returns those of the articles whose web page lacks a line of their good text, as from a stale cache.
// Lines with links are not compared.
func (w *Wiki) WrongPages(titles []string) []string {
	w.mu.Lock()
	defer w.mu.Unlock()
	var wrong []string
	for _, title := range titles {
		page, err := w.anonymous.read(title)
		if err != nil {
			w.t.Fatal(err)
		}
		history := w.good[title]
		for line := range strings.SplitSeq(history[len(history)-1].Text, "\n") {
			if !strings.Contains(line, "[[") && !strings.Contains(page, line) {
				wrong = append(wrong, title)
				break
			}
		}
	}
	return wrong
}

// CategorySize returns the number of articles that a category lists.
func (w *Wiki) CategorySize(name string) int {
	a, err := w.anonymous.call("query", url.Values{"list": {"categorymembers"}, "cmtitle": {"Category:" + name}, "cmlimit": {"max"}})
	if err != nil {
		w.t.Fatal(err)
	}
	return len(a.Query.CategoryMembers)
}

// SearchHits returns the number of articles in which the search finds a word.
func (w *Wiki) SearchHits(word string) int {
	a, err := w.anonymous.call("query", url.Values{"list": {"search"}, "srsearch": {word}, "srwhat": {"text"}, "srprop": {""}, "srlimit": {"max"}})
	if err != nil {
		w.t.Fatal(err)
	}
	return len(a.Query.Search)
}
