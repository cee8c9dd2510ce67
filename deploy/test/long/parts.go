package main

import (
	"slices"

	"everpage/deploy/postgres"
)

// part is the unit in which the release check records results and resumes.
type part struct {
	name     string
	major    int // 0: the tests choose their own
	commands []command
}

// target returns a part that runs the make target of its name.
func target(name string, variables ...string) part {
	return part{name: name, commands: []command{append(command{"make", name}, variables...)}}
}

// chaos returns a part that injects every kind of fault into clusters of one size, and publishes nothing.
func chaos(nodes string) part {
	return part{
		name:     "chaos-" + nodes,
		commands: []command{{networkTools}, {"make", "build"}, {"go", "run", "./deploy/test/chaos", "-nodes=" + nodes}},
	}
}

// releaseParts returns all parts of the release check, in their order.
func releaseParts(all []share) []part {
	first := []part{
		target("lint"),
		target("demo"),
		target("test"),
		target("sim", "MINUTES=15"),
		target("node-coverage"),
		target("race-node"),
	}
	last := []part{
		chaos("3"),
		chaos("7"),
		target("soak"),
		target("fuzz"),
		target("newest"),
		target("install-test"),
		target("container-test"),
		target("patroni"),
		target("reboot-test"),
	}
	return slices.Concat(first, sliceParts(all), last)
}

// sliceParts returns a part for each share. The majors are assigned round-robin to the shares that take one.
func sliceParts(all []share) []part {
	const majors = postgres.Newest - postgres.Oldest + 1
	var parts []part
	assigned := 0
	for _, s := range all {
		major := 0
		if s.dependsOnMajor() {
			major = postgres.Oldest + assigned%majors
			assigned++
		}
		parts = append(parts, part{name: s.name, major: major, commands: s.sliceCommands(major)})
	}
	return parts
}
