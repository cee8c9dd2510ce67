package manual

import (
	"fmt"
	"os/exec"
	"regexp"
	"slices"
	"strings"
	"testing"

	"everpage/deploy/pgtest"
)

var (
	// invocation finds the arguments of an everpage command, up to the next operator of the shell.
	invocation = regexp.MustCompile(`(?:^|[;&|(] *|sudo |-- )(?:\S*bin/)?everpage ([^;&|)>#]*)`)
	quoted     = regexp.MustCompile(`'[^']*'|"[^"]*"`)
	subcommand = regexp.MustCompile(`^[a-z][a-z-]*$`)
	longFlag   = regexp.MustCompile(`^--[a-z][a-z0-9-]*`)
	flagLine   = regexp.MustCompile(`(?m)^ +(?:-\w, )?(--[a-z0-9-]+)`)
)

// helpTree reads the commands and flags of a binary from its help.
type helpTree struct {
	t      *testing.T
	binary string
	texts  map[string]string
}

// help returns the help of a command, or "" if the command does not exist.
func (h helpTree) help(words []string) string {
	name := strings.Join(append([]string{"everpage"}, words...), " ")
	text, ok := h.texts[name]
	if !ok {
		// An unknown subcommand fails, or prints the help of its parent.
		out, err := exec.CommandContext(h.t.Context(), h.binary, append(slices.Clone(words), "--help")...).Output()
		if err == nil && regexp.MustCompile(`Usage:\n +`+name+`\s`).Match(out) {
			text = string(out)
		}
		h.texts[name] = text
	}
	return text
}

// check verifies the subcommands and long flags among the arguments of a command.
func (h helpTree) check(arguments []string) error {
	var words []string
	for _, word := range arguments {
		if !subcommand.MatchString(word) || !strings.Contains(h.help(words), "[command]") {
			break
		}
		if words = append(words, word); h.help(words) == "" {
			return fmt.Errorf("the command %q does not exist", strings.Join(words, " "))
		}
	}
	flags := flagLine.FindAllStringSubmatch(h.help(words), -1)
	for _, word := range arguments {
		name := longFlag.FindString(word)
		if name != "" && !slices.ContainsFunc(flags, func(m []string) bool { return m[1] == name }) {
			return fmt.Errorf("the command %q has no flag %s", strings.Join(words, " "), name)
		}
	}
	return nil
}

// TestCommandsExist covers what TestGuides does not run: commands in the text, marked blocks, and the other pages.
func TestCommandsExist(t *testing.T) {
	pgtest.NeedsServer(t) // it needs the binary, which takes too long to build for -short
	h := helpTree{t, binary(t), map[string]string{}}
	for _, wrong := range []string{"nothing", "clone nothing", "clone list --nothing", "clone create x --time-zone=UTC"} {
		if h.check(strings.Fields(wrong)) == nil {
			t.Errorf("everpage %s was accepted", wrong)
		}
	}
	reference := readFile(t, "docs/commands.md")
	for _, p := range allPages(t) {
		isGuide := slices.Contains(guides, strings.TrimSuffix(strings.TrimPrefix(p.path, "docs/"), ".md"))
		for _, code := range p.code() {
			code = quoted.ReplaceAllString(code, "STRING")
			// The guides often leave out the program, as in "clone create --copy", or the whole command.
			if first, _, _ := strings.Cut(code, " "); isGuide && strings.Contains(h.help(nil), "\n  "+first+"  ") {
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
