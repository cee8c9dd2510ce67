package lint

import (
	"os"
	"path/filepath"
	"regexp"
	"testing"
)

// A command substitution that fails yields an empty string, with which psql connects to its default server. That may be
// the primary, so nothing that users read may get a connection string that way.
func TestNoConnectionStringIsSubstituted(t *testing.T) {
	substitution := regexp.MustCompile("(\\$\\(|(psql |=)\"?`)[^)`\n]*everpage [^)`\n]*(branch|clone) .*")
	var paths []string
	for _, pattern := range []string{"*.md", "docs/*.md", "docs/*/*.md", "deploy/*.md", "deploy/*/*.md", "deploy/*/*.yaml", "cmd/console/page/*.js"} {
		found, err := filepath.Glob(filepath.Join(root, pattern))
		if err != nil {
			t.Fatal(err)
		}
		paths = append(paths, found...)
	}
	eachFile(t, func(path, _ string, _ []string, test bool) {
		if !test {
			paths = append(paths, path)
		}
	})
	for _, path := range paths {
		text, err := os.ReadFile(path)
		if err != nil {
			t.Fatal(err)
		}
		for _, line := range substitution.FindAll(text, -1) {
			t.Errorf(`%s: use "everpage branch exec" instead of %s`, path, line)
		}
	}
}
