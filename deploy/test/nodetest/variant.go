package nodetest

import (
	"context"
	"encoding/json"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"strings"
)

// Edit replaces the only match of a regular expression in a source file.
type Edit struct {
	File        string // relative to the module
	Pattern     string
	Replacement string // ${0} stands for the match
}

// BuildVariant is Build for edited sources, so that the product needs no switches for tests. The files of the module
// remain unchanged.
func BuildVariant(ctx context.Context, dir string, edits ...Edit) (string, error) {
	module, err := exec.CommandContext(ctx, "go", "list", "-m", "-f", "{{.Dir}}").Output()
	if err != nil {
		return "", fmt.Errorf("find the module: %w", err)
	}
	replace := map[string]string{}
	for i, edit := range edits {
		original := filepath.Join(strings.TrimSpace(string(module)), edit.File)
		from, edited := replace[original]
		if !edited {
			from = original
		}
		replace[original] = filepath.Join(dir, fmt.Sprintf("edit%d.go", i))
		if err := edit.apply(from, replace[original]); err != nil {
			return "", err
		}
	}
	content, err := json.Marshal(struct{ Replace map[string]string }{replace})
	if err != nil {
		return "", err
	}
	overlay := filepath.Join(dir, "overlay.json")
	if err := os.WriteFile(overlay, content, 0o600); err != nil {
		return "", err
	}
	binary := filepath.Join(dir, "everpage")
	cmd := exec.CommandContext(ctx, "go", "build", "-pgo=off", "-ldflags=-w", "-tags=pebblegozstd", "-overlay", overlay, "-o", binary, "everpage/cmd/everpage")
	if out, err := cmd.CombinedOutput(); err != nil {
		return "", fmt.Errorf("build a variant of everpage: %w\n%s", err, out)
	}
	return binary, nil
}

// Check fails if the edit no longer fits the module in a directory.
func (e Edit) Check(module string) error { return e.apply(filepath.Join(module, e.File), os.DevNull) }

func (e Edit) apply(from, to string) error {
	source, err := os.ReadFile(from)
	if err != nil {
		return err
	}
	pattern, err := regexp.Compile(e.Pattern)
	if err != nil {
		return err
	}
	if matches := len(pattern.FindAll(source, -1)); matches != 1 {
		return fmt.Errorf("%s has %d matches of %q: adapt the edit to the code", e.File, matches, e.Pattern)
	}
	return os.WriteFile(to, pattern.ReplaceAll(source, []byte(e.Replacement)), 0o600)
}
