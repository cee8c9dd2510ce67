package lint

import (
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"testing"
)

// CI runs a long test only if a share names it, and go test ignores a name that matches nothing.
func TestSharesNameAllLongTests(t *testing.T) {
	read := func(path string) string {
		text, err := os.ReadFile(path)
		if err != nil {
			t.Fatal(err)
		}
		return string(text)
	}
	named := regexp.MustCompile(`\bTest\w+`).FindAllString(read(filepath.Join(root, "deploy/test/e2e/share.sh")), -1)
	declaration := regexp.MustCompile(`(?m)^func (Test\w+)`)
	eachFile(t, func(path, pkg string, _ []string, _ bool) {
		if pkg != "deploy/test/e2e" || !strings.HasPrefix(read(path), "//go:build long") {
			return
		}
		for _, m := range declaration.FindAllStringSubmatch(read(path), -1) {
			if !slices.Contains(named, m[1]) {
				t.Errorf("%s is in no share of deploy/test/e2e/share.sh", m[1])
			}
			named = slices.DeleteFunc(named, func(name string) bool { return name == m[1] })
		}
	})
	if len(named) > 0 {
		t.Errorf("deploy/test/e2e/share.sh names %v, which are not long tests", named)
	}
}
