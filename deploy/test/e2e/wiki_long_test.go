//go:build long

package e2e

// This file causes accidents with MediaWiki's own scripts, while visitors read and edit. A simulated administrator
// repairs each from Everpage's text output, without knowing any transaction ID or LSN. MediaWiki judges the result.

import (
	"fmt"
	"regexp"
	"slices"
	"strings"
	"testing"
	"time"

	"everpage/deploy/test/mediawiki"
	"everpage/deploy/test/pgtest"
)

// TestAccidentsInMediaWiki uses one history, so later searches also meet the earlier accidents and their undos.
//
// The repairs do not revert "Recent changes", the site statistics, edit counts or the counters of categories, which
// MediaWiki writes in separate transactions, and the test does not check those. Visitors do not edit a deleted or
// rewritten article before its repair: such an edit would contain the wrong text, which no undo of rows can remove.
func TestAccidentsInMediaWiki(t *testing.T) {
	a := newWikiAdmin(t)
	a.loseHistories()
	a.loseAuthors()
	a.deleteArticles()
	a.rewriteArticles()
}

// visitsBetweenSteps is the traffic before and after each script.
const visitsBetweenSteps = 20

// wikiAdmin is the administrator of a wiki. Of the round, it uses only the shell: there is no twin.
type wikiAdmin struct {
	*accidentRound
	wiki *mediawiki.Wiki
}

func newWikiAdmin(t *testing.T) *wikiAdmin {
	bin := binOf(t, pgtest.DefaultMajor)
	node := newNode(t)
	scene := &accidentScene{node: node, primary: newPrimary(t), bin: bin, clones: newCloneHome(t, node).Dir}
	a := &wikiAdmin{
		accidentRound: &accidentRound{T: t, accidentScene: scene, database: mediawiki.Database, dir: t.TempDir()},
		wiki:          mediawiki.Install(t, scene.primary, "Author", "Old account"),
	}
	a.wiki.Import(slices.Concat(wikiGuides.articles(), wikiRecipes.articles(), wikiNotes.articles()))
	attach(t, node, a.primary)
	a.wiki.StartTraffic(wikiNotes.titles())
	a.wiki.AwaitVisits(visitsBetweenSteps)
	return a
}

// loseHistories runs a script without the list of pages that it was meant for. The administrator knows when that was.
// An intended mass update of the same rows precedes it, so Everpage must leave the choice open.
func (a *wikiAdmin) loseHistories() {
	a.wiki.Reassign("Old account", "Author")
	a.wiki.AwaitVisits(visitsBetweenSteps)
	start := time.Now().UTC().Format(time.DateTime)
	// The script may take the text of an edit that commits meanwhile for garbage, which would be a second accident.
	a.wiki.RunBetweenVisits("maintenance/deleteOldRevisions.php", "--delete")
	end := time.Now().UTC().Format(time.DateTime)
	a.noticeDamage(wikiGuides.size + wikiRecipes.size + wikiNotes.size)

	list := a.enter("everpage changes")
	if strings.Contains(list, "everpage undo") {
		a.Fatal("changes chooses between the accident and the intended update")
	}
	candidates := a.lastMatch(list, `(?s)candidates, by time(.*)`)
	for _, c := range regexp.MustCompile(`(?ms)^\d\. ([\d-]+ [\d:]+).*?^  (everpage changes [^\n]*)`).FindAllStringSubmatch(candidates, -1) {
		at, show := c[1], c[2]
		if start <= at && at <= end {
			a.undoShown(show)
			a.wantRepaired(wikiNotes)
			return
		}
	}
	a.Fatalf("no candidate has a time from %s to %s", start, end)
}

// loseAuthors gives all edits of an author to another account. The administrator knows the table, and that the authors
// were right a moment ago. The intended run of the same script is a candidate too.
func (a *wikiAdmin) loseAuthors() {
	a.wiki.Run("maintenance/reassignEdits.php", "Author", "Old account")
	a.noticeDamage(wikiGuides.size + wikiRecipes.size + wikiNotes.size)

	list := a.enter("everpage changes mediawiki.revision")
	a.undoShown(a.lastMatch(list, `(?m)^  (everpage changes --.*)`))
	a.wantRepaired(wikiNotes)
}

// deleteArticles deletes the wrong list of articles. The administrator misses one of them. MediaWiki deletes each
// article, its links and its categories in separate transactions, so the repair takes the widest selection.
func (a *wikiAdmin) deleteArticles() {
	list := a.wiki.WriteFile("obsolete.txt", strings.Join(wikiRecipes.titles(), "\n"))
	a.wiki.Run("maintenance/deleteBatch.php", "-r", "Obsolete", list)
	a.noticeDamage(wikiRecipes.size)

	view := a.showTransaction("Recipe_20", "delete")
	a.undoShown(a.lastMatch(view, `(?m)^  (everpage changes --episode .*)`))
	a.wantRepaired(wikiRecipes)
}

// rewriteArticles replaces a word everywhere. The administrator sees one article with a wrong revision.
//
// The visitors' edits in that time have the shape of the script's, so the series includes them. The view must therefore
// offer a selection by values. The administrator completes it with the author in the row that the view shows.
func (a *wikiAdmin) rewriteArticles() {
	a.wiki.Run("extensions/ReplaceText/maintenance/replaceAll.php", "--yes", wikiGuides.word, "right")
	a.noticeDamage(wikiGuides.size)

	view := a.showTransaction("Guide_30", "page_latest")
	span := a.lastMatch(view, `(--from\s+\S+\s+--to\s+\S+)\s+--touching`)
	author := a.lastMatch(view, `(rev_actor=\d+)`)
	inSpan := "everpage changes " + strings.Join(strings.Fields(span), " ")
	a.undoShown(inSpan + " --touching mediawiki.revision --matching " + author)
	if wrong := a.wiki.WrongPages(wikiGuides.titles()); len(wrong) > 0 {
		a.Fatalf("after the undo of the edits, these pages do not show their text: %q", wrong)
	}

	// After every edit, another transaction takes the old text out of the search index. Those are no companions, since
	// the visitors cause them too. Everpage prints no command for them, so the administrator has to know the table.
	a.undoShown(fmt.Sprintf(`%s --touching mediawiki.text --kind update --matching "old_text ~ '%s'"`, inSpan, wikiGuides.word))
	a.wantRepaired(wikiGuides)
}

// noticeDamage lets the traffic go on, and checks that the accident has damaged so many articles.
func (a *wikiAdmin) noticeDamage(articles int) {
	a.Helper()
	a.wiki.AwaitVisits(visitsBetweenSteps)
	if damage := a.wiki.Damage(); len(damage) != articles {
		a.Fatalf("%d articles are damaged, want %d: %q", len(damage), articles, damage)
	}
	a.position()
}

// enter runs a command that must succeed, and returns its output.
func (a *wikiAdmin) enter(command string) string {
	a.Helper()
	out := a.mustShell(command)
	a.Logf("$ %s\n%s", command, out)
	return out
}

// lastMatch returns the group of the last match of a pattern in a command's output.
func (a *wikiAdmin) lastMatch(output, pattern string) string {
	a.Helper()
	matches := regexp.MustCompile(pattern).FindAllStringSubmatch(output, -1)
	if len(matches) == 0 {
		a.Fatalf("the output lacks %s", pattern)
	}
	return matches[len(matches)-1][1]
}

// showTransaction reads the history of an article's row, and runs the command that it prints for a kind of change.
func (a *wikiAdmin) showTransaction(title, change string) string {
	history := a.enter("everpage row history mediawiki.page page_title=" + title)
	return a.enter(a.lastMatch(history, change+`.*:\n  (everpage changes --xid .*)`))
}

// undoShown runs a view, and applies the undo in its last line. If that is refused, it applies the first offer.
func (a *wikiAdmin) undoShown(show string) {
	command := a.lastMatch(a.enter(show), `(everpage undo .*)\n$`)
	result := a.shell(command + applyFlags)
	a.Logf("$ %s\n%s%s", command+applyFlags, result.Stdout, result.Stderr)
	if result.Code == 0 {
		return
	}
	offer := regexp.MustCompile(`(?m)^  everpage undo .*`).FindString(result.Stdout)
	if result.Code != 7 || offer == "" {
		a.Fatalf("exit code %d, want success or a conflict with an offer", result.Code)
	}
	a.enter(offer + applyFlags)
}

// wantRepaired checks the histories of all articles, and the pages, the category and the search index of one section.
// The wiki must also take an edit of a repaired article, and a new one.
func (a *wikiAdmin) wantRepaired(s wikiSection) {
	a.Helper()
	if wrong := a.wiki.WrongPages(s.titles()); len(wrong) > 0 {
		a.Errorf("these pages do not show their text: %q", wrong)
	}
	if n := a.wiki.CategorySize(s.name); n != s.size {
		a.Errorf("category %s has %d articles, want %d", s.name, n, s.size)
	}
	if n := a.wiki.SearchHits(s.word); n != s.size {
		a.Errorf("the search finds %q in %d articles, want %d", s.word, n, s.size)
	}
	a.wiki.Edit(s.titles()[1])
	a.wiki.Edit("New " + s.name)
	a.wiki.AwaitVisits(visitsBetweenSteps)
	if damage := a.wiki.Damage(); len(damage) > 0 {
		a.Fatalf("after the undo:\n%s", strings.Join(damage, "\n"))
	}
}

// wikiSection is a category of articles, which all contain a word that no others do.
type wikiSection struct {
	name, word string
	size       int
}

var (
	wikiGuides  = wikiSection{"Guide", "left", 60}
	wikiRecipes = wikiSection{"Recipe", "flour", 40}
	wikiNotes   = wikiSection{"Note", "agenda", 15}
)

func (s wikiSection) titles() []string {
	var titles []string
	for n := range s.size {
		titles = append(titles, fmt.Sprint(s.name, " ", n+1))
	}
	return titles
}

// articles differ in their number of revisions, in anonymous authors and in links. A script therefore writes other
// tables for some than for others.
func (s wikiSection) articles() []mediawiki.Article {
	var articles []mediawiki.Article
	for n, title := range s.titles() {
		text := fmt.Sprintf("[[Category:%s]]\n%s mentions the %s.", s.name, title, s.word)
		if n%2 == 0 {
			text += "\nSee [[Main Page]]."
		}
		revisions := []mediawiki.Revision{
			{Time: "2024-01-01T00:00:00Z", User: "Old account", Summary: "Begin", Text: "A draft of " + title},
			{Time: "2024-01-02T00:00:00Z", User: "Author", Summary: "Write", Text: text},
		}
		if n%3 == 0 {
			revisions = append(revisions, mediawiki.Revision{Time: "2024-01-03T00:00:00Z", IP: "127.0.0.1", Text: text + "\nA remark."})
		}
		articles = append(articles, mediawiki.Article{Title: title, Revisions: revisions})
	}
	return articles
}
