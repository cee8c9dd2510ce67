package main

import (
	"io/fs"
	"os"
	"path"
	"regexp"
	"slices"
	"strings"
	"testing"

	"everpage/deploy/postgres"
)

var repository = os.DirFS("../../..")

func allShares(t *testing.T) []share {
	slow, err := slowShares(repository)
	if err != nil {
		t.Fatal(err)
	}
	return slices.Concat(shares, slow)
}

// declaredTest is a test function of the repository.
type declaredTest struct {
	dir, name string
	long      bool // its file has that build tag
}

func declaredTests(t *testing.T) []declaredTest {
	declaration := regexp.MustCompile(`(?m)^func (Test\w+)\(\w* ?\*testing\.T\)`)
	tag := regexp.MustCompile(`(?m)^//go:build .*\blong\b`)
	var tests []declaredTest
	err := fs.WalkDir(repository, ".", func(file string, _ fs.DirEntry, err error) error {
		if err != nil || !strings.HasSuffix(file, "_test.go") {
			return err
		}
		text, err := fs.ReadFile(repository, file)
		if err != nil {
			return err
		}
		long := tag.Match(text)
		for _, m := range declaration.FindAllSubmatch(text, -1) {
			tests = append(tests, declaredTest{dir: path.Dir(file), name: string(m[1]), long: long})
		}
		return nil
	})
	if err != nil {
		t.Fatal(err)
	}
	return tests
}

// selectedBy reports whether a command line of go test names the test and its package.
func (d declaredTest) selectedBy(c command) bool {
	namesIt := func(arg string) bool { return strings.HasPrefix(arg, "-run=") && strings.Contains(arg, "^"+d.name+"$") }
	return slices.Contains(c, "./"+d.dir) && slices.ContainsFunc(c, namesIt)
}

func TestReleaseCheckRunsEachSlowAndLongTest(t *testing.T) {
	// These tests are run by the script or the make target of a part.
	indirect := map[string]string{
		"TestCommandTypeChecksOnOtherPlatforms": "lint",
		"TestConsoleOfContainer":                "container-test",
		"TestEmulatedNode":                      "arm64",
	}
	parts := releaseParts(allShares(t))
	for _, test := range declaredTests(t) {
		if !test.long && !strings.HasSuffix(test.name, "_Slow") {
			continue
		}
		runsIt := func(p part) bool {
			return p.name == indirect[test.name] || slices.ContainsFunc(p.commands, test.selectedBy)
		}
		if !slices.ContainsFunc(parts, runsIt) {
			t.Errorf("%s of %s belongs to no part of the release check", test.name, test.dir)
		}
	}
}

// go test ignores a name that matches nothing.
func TestListsNameExistingTestsOnce(t *testing.T) {
	left := map[declaredTest]bool{}
	for _, test := range declaredTests(t) {
		left[test] = true
	}
	take := func(list string, test declaredTest) {
		if !left[test] {
			t.Errorf("%s: %s is not such a test of %s, or is named twice", list, test.name, test.dir)
		}
		delete(left, test)
	}
	for _, s := range shares {
		for _, test := range s.tests {
			name, _, _ := strings.Cut(test, "/")
			take("share "+s.name, declaredTest{dir: s.directories()[0], name: name, long: true})
		}
	}
	list, err := fs.ReadFile(repository, ".ci/slow-tests")
	if err != nil {
		t.Fatal(err)
	}
	for line := range strings.Lines(string(list)) {
		dir, test, _ := strings.Cut(strings.TrimSpace(line), " ")
		name, _, _ := strings.Cut(test, "/")
		if dir != "" && dir != "#" {
			take(".ci/slow-tests", declaredTest{dir: dir, name: name})
		}
	}
}

func TestSharesCanBeFoundAndNameExistingFiles(t *testing.T) {
	all := allShares(t)
	for _, s := range all {
		found, err := find(all, s.name)
		if err != nil || len(found) != 1 || found[0].suite != s.suite {
			t.Errorf("the name %s selects %d shares: %v", s.name, len(found), err)
		}
		for _, file := range []string{s.setup, s.script} {
			if _, err := fs.Stat(repository, path.Clean(file)); err != nil {
				t.Errorf("share %s: %v", s.name, err)
			}
		}
	}
	if _, err := find(all, "nothing"); err == nil {
		t.Error("an unknown name is accepted")
	}
}

func TestPartsAreDistinctAndCoverAllMajors(t *testing.T) {
	makefile, err := fs.ReadFile(repository, "Makefile")
	if err != nil {
		t.Fatal(err)
	}
	names := map[string]bool{}
	majors := map[int]int{}
	for _, p := range releaseParts(allShares(t)) {
		if names[p.name] {
			t.Errorf("two parts are named %s, and would share a result", p.name)
		}
		names[p.name] = true
		majors[p.major]++
		for _, c := range p.commands {
			if c[0] == "make" && !strings.Contains(string(makefile), "\n"+c[1]+":") {
				t.Errorf("part %s: the Makefile has no target %s", p.name, c[1])
			}
		}
	}
	for major := postgres.Oldest; major <= postgres.Newest; major++ {
		if majors[major] < 2 {
			t.Errorf("%d parts run on PostgreSQL %d", majors[major], major)
		}
	}
}

func TestMajorsInCommands(t *testing.T) {
	s := share{tests: []string{"TestA/$major", "TestB"}, slice: []string{"-dump=$dumpMajor"}}
	slice := s.sliceCommands(19)[0]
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
