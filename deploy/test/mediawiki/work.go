package mediawiki

// This file does the good work, and remembers it.

import (
	"encoding/xml"
	"fmt"
	"maps"
	"math/rand/v2"
	"slices"
	"time"
)

// Revision is a version of an article. Its author is a user or an IP address.
type Revision struct {
	Time    string `xml:"timestamp"` // orders an import, and is not compared
	User    string `xml:"contributor>username,omitempty"`
	IP      string `xml:"contributor>ip,omitempty"`
	Summary string `xml:"comment"`
	Text    string `xml:"text"`
}

// Article is a page with its history, oldest first.
type Article struct {
	Title     string     `xml:"title"`
	Revisions []Revision `xml:"revision"`
}

// dump is MediaWiki's format for imports and exports.
type dump struct {
	XMLName  xml.Name  `xml:"mediawiki"`
	Articles []Article `xml:"page"`
}

// Import adds articles, before any traffic.
func (w *Wiki) Import(articles []Article) {
	text, err := xml.Marshal(dump{Articles: articles})
	if err != nil {
		w.t.Fatal(err)
	}
	w.Run("maintenance/importDump.php", w.WriteFile("import.xml", string(text)))
	w.Run("maintenance/runJobs.php")
	w.Run("maintenance/initSiteStats.php", "--update")
	for _, a := range articles {
		w.good[a.Title] = a.Revisions
	}
}

// Reassign gives all revisions of one account to another, on purpose.
func (w *Wiki) Reassign(from, to string) {
	w.Run("maintenance/reassignEdits.php", from, to)
	w.mu.Lock()
	defer w.mu.Unlock()
	for _, history := range w.good {
		for i := range history {
			if history[i].User == from {
				history[i].User = to
			}
		}
	}
}

// Edit adds a sentence to an article, or creates it.
func (w *Wiki) Edit(title string) {
	w.mu.Lock()
	defer w.mu.Unlock()
	if err := w.edit(w.editor, title); err != nil {
		w.t.Fatal(err)
	}
}

func (w *Wiki) edit(v *visitor, title string) error {
	history := w.good[title]
	addition := fmt.Sprintf("Sentence %d of %s.", len(history)+1, title)
	revision := Revision{User: v.name, Summary: fmt.Sprint("Add sentence ", len(history)+1)}
	if len(history) > 0 {
		revision.Text = history[len(history)-1].Text
		addition = "\n" + addition
	}
	revision.Text += addition
	if err := v.appendTo(title, addition, revision.Summary); err != nil {
		return err
	}
	w.good[title] = append(history, revision)
	return nil
}

// visitPause makes the wiki busy enough that edits fall between the transactions of any script that takes seconds.
const visitPause = 250 * time.Millisecond

// StartTraffic has visitors read all articles, edit the given ones and create others, until the test ends.
// A request that fails, also during an undo, fails the test.
func (w *Wiki) StartTraffic(edited []string) {
	titles := slices.Sorted(maps.Keys(w.good))
	random := rand.New(rand.NewPCG(1, 0))
	ended := make(chan struct{})
	w.t.Cleanup(func() { <-ended })
	go func() {
		defer close(ended)
		for {
			err := w.visit(titles[random.IntN(len(titles))], edited[random.IntN(len(edited))])
			if w.t.Context().Err() != nil {
				return
			}
			if err != nil {
				w.t.Errorf("a visit failed: %v", err)
			}
			time.Sleep(visitPause)
		}
	}()
}

// visit makes the next request. Of ten, four write.
func (w *Wiki) visit(toRead, toEdit string) error {
	w.mu.Lock()
	defer w.mu.Unlock()
	w.visits++
	switch w.visits % 10 {
	case 0, 5:
		return w.edit(w.editor, toEdit)
	case 2:
		return w.edit(w.anonymous, toEdit)
	case 7:
		return w.edit(w.editor, fmt.Sprint("News ", w.visits))
	}
	_, err := w.anonymous.read(toRead)
	return err
}

// AwaitVisits returns after so many further requests of the traffic.
func (w *Wiki) AwaitVisits(count int) {
	goal := w.visitCount() + count
	for w.visitCount() < goal {
		time.Sleep(visitPause)
	}
}

func (w *Wiki) visitCount() int {
	w.mu.Lock()
	defer w.mu.Unlock()
	return w.visits
}

// RunBetweenVisits is Run for a script that races with edits.
func (w *Wiki) RunBetweenVisits(args ...string) {
	w.mu.Lock()
	defer w.mu.Unlock()
	w.Run(args...)
}
