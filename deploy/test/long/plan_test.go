package main

import (
	"io/fs"
	"math/rand/v2"
	"os"
	"path"
	"regexp"
	"slices"
	"strings"
	"testing"
)

var repository = os.DirFS("../../..")

// longTests returns the tests with the build tag long, as DIRECTORY.NAME.
func longTests(t *testing.T) map[string]bool {
	declaration := regexp.MustCompile(`(?m)^func (Test\w+)\(t `)
	tests := map[string]bool{}
	err := fs.WalkDir(repository, ".", func(file string, _ fs.DirEntry, err error) error {
		if err != nil || !strings.HasSuffix(file, "_test.go") {
			return err
		}
		text, err := fs.ReadFile(repository, file)
		if err != nil || !strings.HasPrefix(string(text), "//go:build long") {
			return err
		}
		for _, m := range declaration.FindAllStringSubmatch(string(text), -1) {
			tests[path.Dir(file)+"."+m[1]] = true
		}
		return nil
	})
	if err != nil {
		t.Fatal(err)
	}
	return tests
}

// A long test runs only if a share names it, and go test ignores a name that matches nothing.
func TestSharesNameEachLongTestOnce(t *testing.T) {
	left := longTests(t)
	delete(left, "deploy/test/package.TestCommandTypeChecksOnOtherPlatforms") // make lint runs it
	delete(left, "cmd/console.TestConsoleOfContainer")                        // make container-test runs it
	for _, s := range shares {
		for _, test := range s.tests {
			name, _, _ := strings.Cut(test, "/")
			name = s.directories()[0] + "." + name
			if !left[name] {
				t.Errorf("share %s: %s is no long test, or is named twice", s.name, name)
			}
			delete(left, name)
		}
	}
	for name := range left {
		t.Errorf("%s is in no share", name)
	}
}

func TestSharesCanBeFoundAndNameExistingFiles(t *testing.T) {
	for _, s := range shares {
		found, err := find(s.name)
		if err != nil || len(found) != 1 || found[0].suite != s.suite {
			t.Errorf("the name %s selects %d shares: %v", s.name, len(found), err)
		}
		for _, file := range append([]string{s.setup, s.script}, s.covers...) {
			if _, err := fs.Stat(repository, path.Clean(file)); err != nil {
				t.Errorf("share %s: %v", s.name, err)
			}
		}
	}
	if _, err := find("nothing"); err == nil {
		t.Error("an unknown name is accepted")
	}
}

func TestRotationReachesEveryShareAndAddsThoseOfChangedCode(t *testing.T) {
	const runs = 1000
	random := rand.New(rand.NewPCG(1, 1))
	requiredIn := map[string]int{}
	for range runs {
		required, optional := choose(random, []string{"deploy/systemd/everpage.service", "docs/install.md"})
		for _, s := range required {
			requiredIn[s.name]++
		}
		all := slices.Concat(required, optional)
		if len(optional) > 1 || all[len(all)-1].name != "debian" {
			t.Fatalf("a changed unit selects %v", all)
		}
	}
	for _, s := range shares {
		n := requiredIn[s.name]
		if (n == runs) != (s.when == always) || (n == 0) != (s.when == onRequest) {
			t.Errorf("%s is required in %d of %d runs", s.name, n, runs)
		}
	}
}

func TestMajorsInCommands(t *testing.T) {
	s := share{tests: []string{"TestA/$major", "TestB"}, slice: []string{"-dump=$dumpMajor"}}
	slice := s.sliceCommands(19, nil)[0]
	if !slices.Contains(slice, "-run=^TestA$/^19$|^TestB$") || !slices.Contains(slice, "-dump=18") {
		t.Errorf("the slice is %q", slice)
	}
	if full := s.fullCommands(nil); len(full) != 1 || !slices.Contains(full[0], "-run=^TestA$|^TestB$") {
		t.Errorf("the full run is %q", full)
	}
	s.full = []string{"-major=$major"}
	if full := s.fullCommands(nil); len(full) != 6 || !slices.Contains(full[5], "-major=19") {
		t.Errorf("the run on each major is %q", full)
	}
}
