package manual

import (
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"testing"
)

const root = "../../.."

// page is a Markdown file.
type page struct {
	path    string // relative to the repository
	source  string
	prose   string // source without fenced blocks
	anchors []string
	blocks  []block
}

// block is a fenced block.
type block struct {
	language string
	anchor   string // of the heading above it
	line     int    // of its first line of content
	lines    []string
}

// command is one command of a shell block, with the output that is shown for it.
type command struct {
	line   int
	prompt string // such as "node1#"
	text   string
	output []string
	// exitCode is 0, unless the page shows another as the output of "echo $?".
	exitCode int
}

var (
	heading   = regexp.MustCompile(`^#{1,6} +(.+)`)
	notInSlug = regexp.MustCompile(`[^\pL\pN _-]`)
	prompt    = regexp.MustCompile(`^([a-z][a-z0-9]*[#$]) (.*)`)
	heredoc   = regexp.MustCompile(`<<'?([A-Z]+)'?`)
	codeSpan  = regexp.MustCompile("`([^`]+)`")
)

func parsePage(path, source string) (page, error) {
	p := page{path: path, source: source}
	var prose strings.Builder
	var open *block
	var anchor, indent string
	repeats := map[string]int{}
	for i, line := range strings.Split(source, "\n") {
		before, language, fence := strings.Cut(line, "```")
		fence = fence && strings.TrimSpace(before) == ""
		switch {
		case fence && open == nil:
			open, indent = &block{language: language, anchor: anchor, line: i + 2}, before
		case fence:
			p.blocks, open = append(p.blocks, *open), nil
		case open != nil:
			open.lines = append(open.lines, strings.TrimPrefix(line, indent))
		default:
			prose.WriteString(line + "\n")
			if m := heading.FindStringSubmatch(line); m != nil { // GitHub's rule for anchors
				slug := strings.ReplaceAll(notInSlug.ReplaceAllString(strings.ToLower(m[1]), ""), " ", "-")
				if anchor = slug; repeats[slug] > 0 {
					anchor = fmt.Sprintf("%s-%d", slug, repeats[slug])
				}
				repeats[slug]++
				p.anchors = append(p.anchors, anchor)
			}
		}
	}
	if open != nil {
		return p, fmt.Errorf("%s:%d: the block is not closed", path, open.line)
	}
	p.prose = prose.String()
	return p, nil
}

func (b block) isShell() bool { return b.language == "sh" || b.language == "console" }

// exemption returns the entry of notRun that applies to the block, or "".
func (b block) exemption() string {
	for _, prefix := range manual.notRun {
		if len(b.lines) > 0 && strings.HasPrefix(b.lines[0], prefix) {
			return prefix
		}
	}
	return ""
}

// commands splits a shell block. Comments that have a line of their own are dropped.
func (b block) commands() ([]command, error) {
	var list []command
	for i := 0; i < len(b.lines); i++ {
		c := command{line: b.line + i, prompt: "node1#", text: b.lines[i]}
		if strings.TrimSpace(c.text) == "" || strings.HasPrefix(c.text, "# ") {
			continue
		}
		if b.language == "console" {
			m := prompt.FindStringSubmatch(c.text)
			if m == nil && len(list) == 0 {
				return nil, fmt.Errorf("line %d: a console block must begin with a prompt such as node1#", c.line)
			}
			if m == nil {
				list[len(list)-1].output = append(list[len(list)-1].output, c.text)
				continue
			}
			c.prompt, c.text = m[1], m[2]
		}
		if c.text == "echo $?" && len(list) > 0 && i+1 < len(b.lines) {
			i++
			code, err := strconv.Atoi(b.lines[i])
			if err != nil {
				return nil, fmt.Errorf("line %d: %q is not an exit code", c.line+1, b.lines[i])
			}
			list[len(list)-1].exitCode = code
			continue
		}
		for strings.HasSuffix(c.text, `\`) && i+1 < len(b.lines) {
			i++
			c.text += "\n" + b.lines[i]
		}
		if m := heredoc.FindStringSubmatch(c.text); m != nil {
			n := slices.Index(b.lines[i:], m[1])
			if n < 0 {
				return nil, fmt.Errorf("line %d: the here-document does not end", c.line)
			}
			c.text += "\n" + strings.Join(b.lines[i+1:i+n+1], "\n")
			i += n
		}
		list = append(list, c)
	}
	return list, nil
}

// repositoryFiles lists the files of the repository, without hidden directories and the output of make.
func repositoryFiles(t *testing.T) []string {
	t.Helper()
	var paths []string
	err := fs.WalkDir(os.DirFS(root), ".", func(path string, d fs.DirEntry, err error) error {
		switch {
		case err != nil:
			return err
		case d.IsDir() && (slices.Contains([]string{".git", "bin", "dist", "out"}, path) || d.Name() == "node_modules"):
			return fs.SkipDir
		case d.Type().IsRegular():
			paths = append(paths, path)
		}
		return nil
	})
	if err != nil {
		t.Fatal(err)
	}
	return paths
}

func readFile(t *testing.T, path string) string {
	t.Helper()
	b, err := os.ReadFile(filepath.Join(root, path))
	if err != nil {
		t.Fatal(err)
	}
	return string(b)
}

func readPage(t *testing.T, path string) page {
	t.Helper()
	p, err := parsePage(path, readFile(t, path))
	if err != nil {
		t.Fatal(err)
	}
	return p
}

// allPages reads every Markdown file of the repository.
func allPages(t *testing.T) []page {
	t.Helper()
	var pages []page
	for _, path := range repositoryFiles(t) {
		if strings.HasSuffix(path, ".md") {
			pages = append(pages, readPage(t, path))
		}
	}
	if len(pages) < 20 {
		t.Fatalf("found only %d Markdown files", len(pages))
	}
	return pages
}

// code returns the page's inline code and the commands of its shell blocks, each on one line.
func (p page) code() []string {
	var list []string
	for _, m := range codeSpan.FindAllStringSubmatch(p.prose, -1) {
		list = append(list, strings.Join(strings.Fields(m[1]), " "))
	}
	for _, b := range p.blocks {
		if !b.isShell() && b.language != "" && b.language != "bash" {
			continue
		}
		for line := range strings.SplitSeq(strings.ReplaceAll(strings.Join(b.lines, "\n"), "\\\n", " "), "\n") {
			if m := prompt.FindStringSubmatch(line); m != nil {
				list = append(list, m[2])
			} else if rest, ok := strings.CutPrefix(line, "$ "); ok || b.language != "console" {
				list = append(list, strings.TrimSpace(rest))
			}
		}
	}
	return list
}

func TestParsePage(t *testing.T) {
	source := strings.ReplaceAll(`# The 'wal fetch' command
'''console
# a comment
db$ psql <<'EOF'
node1# not a prompt
EOF
done
node1# everpage status \
    --watch
node1# echo $?
7
'''
## The 'wal fetch' command
`, "'''", "```")
	p, err := parsePage("x.md", source)
	if err != nil {
		t.Fatal(err)
	}
	if want := []string{"the-wal-fetch-command", "the-wal-fetch-command-1"}; !slices.Equal(p.anchors, want) {
		t.Errorf("anchors are %q, want %q", p.anchors, want)
	}
	got, err := p.blocks[0].commands()
	want := []command{
		{4, "db$", "psql <<'EOF'\nnode1# not a prompt\nEOF", []string{"done"}, 0},
		{8, "node1#", "everpage status \\\n    --watch", nil, 7},
	}
	if err != nil || fmt.Sprint(got) != fmt.Sprint(want) {
		t.Errorf("commands are %v, %v; want %v", got, err, want)
	}
}
