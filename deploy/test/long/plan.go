package main

import (
	"fmt"
	"slices"
	"strconv"
	"strings"

	"everpage/deploy/postgres"
)

// command is a program and its arguments.
type command []string

// newestWithDump is the newest major whose test build has pg_dump.
const newestWithDump = 18

// sliceCommands returns what the release check runs of a share.
func (s share) sliceCommands(major int) []command {
	flags := slices.Concat([]string{"-timeout=45m"}, s.slice)
	return s.withSetup(s.test(s.tests, flags, major))
}

// dependsOnMajor reports whether the slice differs between majors.
func (s share) dependsOnMajor() bool {
	return !slices.EqualFunc(s.sliceCommands(postgres.Oldest), s.sliceCommands(postgres.Newest), slices.Equal)
}

// fullCommands returns what make long runs of a share.
func (s share) fullCommands(extra []string) []command {
	var tests []string
	for _, test := range s.tests {
		name, _, _ := strings.Cut(test, "/")
		tests = append(tests, name)
	}
	flags := slices.Concat([]string{"-timeout=4h", "-v"}, s.full, extra)
	var commands []command
	for major := postgres.Oldest; major <= postgres.Newest; major++ {
		commands = append(commands, s.test(tests, flags, major))
	}
	return s.withSetup(slices.CompactFunc(commands, slices.Equal)...) // they are equal unless a flag names the major
}

func (s share) withSetup(commands ...command) []command {
	if s.setup == "" {
		return commands
	}
	return append([]command{{s.setup}}, commands...)
}

func (s share) directories() []string {
	if len(s.packages) == 0 {
		return []string{e2e}
	}
	return s.packages
}

func (s share) test(tests, flags []string, major int) command {
	if s.script != "" {
		return command{s.script}
	}
	c := command{"go", "test", "-vet=off", "-ldflags=-s", "-count=1"}
	if len(tests) == 0 {
		// raft 1.7 reads a peer's ID without its lock while it stores a new address, and with that the same ID.
		c = append(c, "-race", "-gcflags=github.com/hashicorp/raft=-race=false")
	} else {
		c = append(c, "-tags=long,pebblegozstd", "-run="+pattern(tests))
	}
	for _, dir := range s.directories() {
		c = append(c, "./"+dir)
	}
	c = append(c, flags...)
	majors := strings.NewReplacer("$major", strconv.Itoa(major), "$dumpMajor", strconv.Itoa(min(major, newestWithDump)))
	for i := range c {
		c[i] = majors.Replace(c[i])
	}
	return c
}

// pattern returns a value of go test's -run that matches whole names only.
func pattern(tests []string) string {
	var alternatives []string
	for _, test := range tests {
		alternatives = append(alternatives, "^"+strings.ReplaceAll(test, "/", "$/^")+"$")
	}
	return strings.Join(alternatives, "|")
}

// find returns the shares of a suite, or else the share with that name.
func find(all []share, name string) ([]share, error) {
	suite := slices.DeleteFunc(slices.Clone(all), func(s share) bool { return s.suite != name })
	if len(suite) > 0 {
		return suite, nil
	}
	for _, s := range all {
		if name == s.name {
			return []share{s}, nil
		}
	}
	return nil, fmt.Errorf(`no suite or share is named %q; "make long" lists them`, name)
}
