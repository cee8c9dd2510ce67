package main

import (
	"fmt"
	"io/fs"
	"path"
	"regexp"
	"slices"
	"strings"
)

// slowShareCount is the number of shares into which the tests of make test-slow are divided.
const slowShareCount = 6

var slowDeclaration = regexp.MustCompile(`(?m)^func (Test\w*_Slow)\(`)

// slowShares divides the tests of make test-slow into shares, so that the release check can resume between them. The
// tests are assigned round-robin, so that each share has a sample of every subject.
func slowShares(repository fs.FS) ([]share, error) {
	divided := make([]share, slowShareCount)
	for i := range divided {
		divided[i] = share{
			name: fmt.Sprintf("slow-%d", i+1), suite: "slow", minutes: 8,
			packages: []string{e2e}, // it takes longest, so it starts first
		}
	}
	count := 0
	err := fs.WalkDir(repository, ".", func(file string, _ fs.DirEntry, err error) error {
		if err != nil {
			return err
		}
		if !strings.HasSuffix(file, "_test.go") {
			return nil
		}
		text, err := fs.ReadFile(repository, file)
		if err != nil {
			return err
		}
		dir := path.Dir(file)
		for _, match := range slowDeclaration.FindAllSubmatch(text, -1) {
			s := &divided[count%slowShareCount]
			s.tests = append(s.tests, string(match[1]))
			if !slices.Contains(s.packages, dir) {
				s.packages = append(s.packages, dir)
			}
			count++
		}
		return nil
	})
	if err != nil {
		return nil, fmt.Errorf("listing the slow tests: %w", err)
	}
	return divided, nil
}
