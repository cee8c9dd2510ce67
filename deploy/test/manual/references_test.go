package manual

import (
	"os"
	"path"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"testing"
)

var link = regexp.MustCompile(`\]\(([^)\s]+)\)`)

// links returns the targets of a page's relative links, as paths from the root of the repository, with their anchors.
func (p page) links() []string {
	var targets []string
	for _, m := range link.FindAllStringSubmatch(codeSpan.ReplaceAllString(p.prose, "code"), -1) {
		switch target := m[1]; {
		case strings.Contains(target, "://"):
		case strings.HasPrefix(target, "#"):
			targets = append(targets, p.path+target)
		default:
			targets = append(targets, path.Join(path.Dir(p.path), target))
		}
	}
	return targets
}

func checkTarget(t *testing.T, from, target string) {
	t.Helper()
	file, anchor, _ := strings.Cut(target, "#")
	if _, err := os.Stat(filepath.Join(root, file)); err != nil {
		t.Errorf("%s refers to %s, which does not exist", from, file)
	} else if anchor != "" && !slices.Contains(readPage(t, file).anchors, anchor) {
		t.Errorf("%s refers to %s, but that page has no such heading", from, target)
	}
}

func TestLinksResolve(t *testing.T) {
	for _, p := range allPages(t) {
		for _, target := range p.links() {
			checkTarget(t, p.path, target)
		}
	}
}

// Pages that messages, comments, scripts and alerts name by their path must exist, too.
func TestNamedPagesExist(t *testing.T) {
	named := regexp.MustCompile(`(?:^|[^\w/.-]|\.\./)((?:backup|chunk|cluster|cmd|deploy|docs|pageapi|redo|wal)/[\w/-]+\.md(?:#[\w-]+)?)`)
	found := 0
	for _, file := range repositoryFiles(t) {
		for line := range strings.Lines(readFile(t, file)) {
			if !strings.Contains(line, ".md") { // much faster than the regular expression
				continue
			}
			for _, m := range named.FindAllStringSubmatch(line, -1) {
				checkTarget(t, file, m[1])
				found++
			}
		}
	}
	if found < 20 {
		t.Errorf("found only %d names of pages", found)
	}
}

func TestEveryPageIsListed(t *testing.T) {
	var table strings.Builder
	for line := range strings.Lines(readPage(t, "README.md").prose) {
		if strings.HasPrefix(line, "| ") {
			table.WriteString(line)
		}
	}
	listed := slices.Concat(page{path: "README.md", prose: table.String()}.links(), readPage(t, "ARCHITECTURE.md").links())
	for _, p := range allPages(t) {
		if strings.HasPrefix(p.path, "docs/") && !slices.Contains(listed, p.path) {
			t.Errorf("%s is not listed: add it to the README's table or to ARCHITECTURE.md", p.path)
		}
	}
}

func TestMakeTargetsExist(t *testing.T) {
	makefile := readFile(t, "Makefile")
	invocation := regexp.MustCompile(`^(?:sudo )?(?:[A-Z_]+=\S+ )*make ([a-z][a-z0-9-]*)`)
	found := 0
	for _, p := range allPages(t) {
		for _, code := range p.code() {
			if m := invocation.FindStringSubmatch(code); m != nil {
				found++
				if !regexp.MustCompile(`\n([a-z0-9-]+ )*` + m[1] + `[ :]`).MatchString(makefile) {
					t.Errorf("%s: the Makefile has no target %s", p.path, m[1])
				}
			}
		}
	}
	if found == 0 {
		t.Error("found no make commands")
	}
}

// The messages in the first column of the troubleshooting tables occur in the code. An ellipsis stands for a verb of fmt.
func TestQuotedMessagesExist(t *testing.T) {
	var code strings.Builder
	for _, file := range repositoryFiles(t) {
		if strings.HasSuffix(file, ".go") && !strings.HasSuffix(file, "_test.go") && !strings.HasPrefix(file, "deploy/") {
			code.WriteString(readFile(t, file))
		}
	}
	tables := strings.Split(readFile(t, "docs/operating.md"), "| Message | Remedy |\n")[1:]
	if len(tables) == 0 {
		t.Fatal("found no table of messages")
	}
	for _, table := range tables {
		table, _, _ = strings.Cut(table, "\n\n")
		for row := range strings.Lines(table) {
			cell, _, _ := strings.Cut(row, " | ")
			for _, m := range codeSpan.FindAllStringSubmatch(cell, -1) {
				if !regexp.MustCompile(strings.ReplaceAll(regexp.QuoteMeta(m[1]), "…", `%\w`)).MatchString(code.String()) {
					t.Errorf("the code has no message %q", m[1])
				}
			}
		}
	}
}
