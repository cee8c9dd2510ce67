package manual

import (
	"maps"
	"slices"
	"strings"
)

// subject says how the blocks of some pages are tested. It names a page by its path, such as docs/undo.md, and a section
// by that and its anchor, such as docs/undo.md#find-the-transaction.
type subject struct {
	sequences []sequence
	// elsewhere maps the pages and sections that no sequence runs to what tests their commands instead.
	elsewhere map[string]string
	// notRun lists single blocks that cannot run, by the beginning of their first line.
	notRun []string
	// situations bring about what a section assumes, before its first block runs.
	situations map[string][]command
	// trueFaults matches, by page, the faults that its steps really bring about for a while.
	trueFaults map[string][]string
}

// sequence is a list of pages and sections whose blocks run one after the other, on machines of their own. At its start,
// node1 follows the primary, without an object store or a retention policy.
type sequence struct {
	name  string
	nodes []string
	steps []string
	// withoutCatchUp lets the next command follow a write on db at once, without waiting for node1 to receive it.
	withoutCatchUp bool
}

var (
	oneNode    = []string{"node1"}
	threeNodes = []string{"node1", "node2", "node3"}
)

// manual is the union of all subjects. Each has a file of its own.
var manual = merge(readmeSubject, startSubject, primarySubject, attachSubject, undoSubject, branchesSubject, backupSubject, operatingSubject, pagesSubject)

func merge(subjects ...subject) subject {
	all := subject{elsewhere: map[string]string{}, situations: map[string][]command{}, trueFaults: map[string][]string{}}
	for _, s := range subjects {
		all.sequences = append(all.sequences, s.sequences...)
		all.notRun = append(all.notRun, s.notRun...)
		maps.Copy(all.elsewhere, s.elsewhere)
		maps.Copy(all.situations, s.situations)
		maps.Copy(all.trueFaults, s.trueFaults)
	}
	return all
}

// runs reports whether a sequence runs a section.
func (s subject) runs(path, anchor string) bool {
	return slices.ContainsFunc(s.sequences, func(s sequence) bool {
		return slices.Contains(s.steps, path) || slices.Contains(s.steps, path+"#"+anchor)
	})
}

func (s subject) isTestedElsewhere(path, anchor string) bool {
	return s.elsewhere[path] != "" || s.elsewhere[path+"#"+anchor] != ""
}

// isUserPage is false for generated pages, and for those that address maintainers.
func isUserPage(path string) bool {
	if slices.Contains([]string{"docs/CONTRIBUTING.md", "docs/reference/commands.md"}, path) {
		return false
	}
	return path == "README.md" || (strings.HasPrefix(path, "docs/") && !strings.HasPrefix(path, "docs/internals/"))
}
