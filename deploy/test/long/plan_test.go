package main

import (
	"io/fs"
	"math/rand/v2"
	"os"
	"os/exec"
	"path"
	"regexp"
	"slices"
	"strings"
	"testing"
)

var repository = os.DirFS("../../..")

func allShares(t *testing.T) []share {
	slow, err := slowShares(repository)
	if err != nil {
		t.Fatal(err)
	}
	return slices.Concat(shares, slow)
}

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
	all := allShares(t)
	for _, s := range all {
		found, err := find(all, s.name)
		if err != nil || len(found) != 1 || found[0].suite != s.suite {
			t.Errorf("the name %s selects %d shares: %v", s.name, len(found), err)
		}
		for _, file := range append([]string{s.setup, s.script}, s.covers...) {
			if _, err := fs.Stat(repository, path.Clean(file)); err != nil {
				t.Errorf("share %s: %v", s.name, err)
			}
		}
	}
	if _, err := find(all, "nothing"); err == nil {
		t.Error("an unknown name is accepted")
	}
}

func TestEachSlowTestIsInAShare(t *testing.T) {
	grep := exec.Command("grep", "-ro", "--include=*_test.go", `^func Test.*_Slow\b`, ".") // as in make test-slow
	grep.Dir = "../../.."
	out, err := grep.Output()
	if err != nil {
		t.Fatal(err)
	}
	all := allShares(t)
	for line := range strings.Lines(string(out)) {
		file, name, _ := strings.Cut(strings.TrimSpace(line), ":func ")
		runsIt := func(s share) bool {
			return slices.Contains(s.tests, name) && slices.Contains(s.packages, path.Dir(file))
		}
		if !slices.ContainsFunc(all, runsIt) {
			t.Errorf("%s of %s is in no share", name, file)
		}
	}
}

func TestRotationReachesEveryShareAndAddsThoseOfChangedCode(t *testing.T) {
	all := allShares(t)
	random := rand.New(rand.NewPCG(1, 1))
	leadsItsGroup := map[string]bool{}
	for range 1000 {
		required, optional := choose(all, random, []string{"deploy/systemd/everpage.service", "docs/install.md"})
		if len(required) != 1 || required[0].name != "released-data" {
			t.Fatalf("these shares run regardless of the time: %v", required)
		}
		slow := optional[:slowShareCount]
		if slices.ContainsFunc(slow, func(s share) bool { return s.suite != "slow" }) {
			t.Fatalf("the slow tests do not come first: %v", optional)
		}
		rotation := optional[slowShareCount:]
		if len(rotation) > 2 || rotation[len(rotation)-1].name != "debian" {
			t.Fatalf("a changed unit selects %v", rotation)
		}
		for _, group := range [][]share{required, slow, rotation} {
			leadsItsGroup[group[0].name] = true
		}
	}
	for _, s := range all {
		if want := s.when != onRequest; leadsItsGroup[s.name] != want {
			t.Errorf("%s comes first in some run: %t, want %t", s.name, leadsItsGroup[s.name], want)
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
