package manual

import (
	"fmt"
	"regexp"
	"slices"
	"strings"
	"testing"
)

var (
	// invocation finds the arguments of an everpage command, up to the next operator of the shell.
	invocation   = regexp.MustCompile(`(?:^|[;&|(] *|sudo |-- )(?:\S*bin/)?everpage ([^;&|)>#]*)`)
	quoted       = regexp.MustCompile(`'[^']*'|"[^"]*"`)
	subcommand   = regexp.MustCompile(`^[a-z][a-z-]*$`)
	longFlag     = regexp.MustCompile(`^--[a-z][a-z0-9-]*`)
	flagRow      = regexp.MustCompile("(?m)^\\| `(?:-\\w, )?(--[a-z0-9-]+)")
	sharedFlags  = regexp.MustCompile(`(?m)^\[Shared flags\].*`)
	sectionStart = regexp.MustCompile(`(?m)^##+ `)
)

// commandTree maps each heading of the command reference, such as "everpage clone list", to its section. A test in
// cmd/everpage keeps the reference equal to the help.
type commandTree map[string]string

func newCommandTree(reference string) commandTree {
	// The reference omits these commands.
	tree := commandTree{"everpage mount": "hidden", "everpage help": "built in", "everpage completion": "built in"}
	for _, section := range sectionStart.Split(reference, -1) {
		title, text, _ := strings.Cut(section, "\n")
		tree[title] = text
	}
	return tree
}

// check verifies the subcommands and long flags among the arguments of a command.
func (h commandTree) check(arguments []string) error {
	name := "everpage"
	for i, word := range arguments {
		if !subcommand.MatchString(word) || (i > 0 && !strings.Contains(h[name], "| Subcommand |")) {
			break
		}
		if name += " " + word; h[name] == "" {
			return fmt.Errorf("the command %q does not exist", name)
		}
	}
	flags := []string{"--help"}
	for _, m := range flagRow.FindAllStringSubmatch(h[name]+h["Global flags"], -1) {
		flags = append(flags, m[1])
	}
	for _, m := range codeSpan.FindAllStringSubmatch(sharedFlags.FindString(h[name]), -1) {
		flags = append(flags, m[1])
	}
	for _, word := range arguments {
		if flag := longFlag.FindString(word); flag != "" && !slices.Contains(flags, flag) {
			return fmt.Errorf("the command %q has no flag %s", name, flag)
		}
	}
	return nil
}

// aliases are spellings that the help omits. The tests of cmd/everpage cover them.
var aliases = []string{"--since", "--until", "--db", "branch delete", "node rm", "branch add", "keep create", "page show"}

// TestCommandsExist also covers what is not run: commands in the text, exempt blocks, and the other pages.
func TestCommandsExist(t *testing.T) {
	reference := readFile(t, "docs/reference/commands.md")
	h := newCommandTree(reference)
	for _, wrong := range []string{"nothing", "clone nothing", "clone list --nothing", "clone list --xid", "clone create x --time-zone=UTC"} {
		if h.check(strings.Fields(wrong)) == nil {
			t.Errorf("everpage %s was accepted", wrong)
		}
	}
	for _, p := range allPages(t) {
		isGuide := isUserPage(p.path) && !manual.isTestedElsewhere(p.path, "")
		for _, code := range p.code() {
			if slices.Contains(aliases, code) && p.path == "docs/reference/settings.md" {
				continue
			}
			code = quoted.ReplaceAllString(code, "STRING")
			// The guides often leave out the program, as in "clone create --copy", or the whole command.
			if first, _, _ := strings.Cut(code, " "); isGuide && h["everpage "+first] != "" {
				code = "everpage " + code
			} else if name := longFlag.FindString(code); isGuide && name != "" && !regexp.MustCompile(name+`[^a-z-]`).MatchString(reference) {
				t.Errorf("%s: no command has the flag %s", p.path, name)
			}
			for _, m := range invocation.FindAllStringSubmatch(code, -1) {
				if err := h.check(strings.Fields(m[1])); err != nil {
					t.Errorf("%s: %s: %v", p.path, code, err)
				}
			}
		}
	}
}
