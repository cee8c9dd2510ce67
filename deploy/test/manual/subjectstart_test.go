package manual

import (
	"slices"
	"testing"
)

var startSubject = subject{
	elsewhere: map[string]string{
		"docs/install.md":    "make long SUITE=package and the tests of deploy/test/package",
		tutorialPage:         "TestTutorial_Slow",
		productionPage:       "TestProduction_Slow",
		"docs/containers.md": "make container-test",
	},
}

const tutorialPage = "docs/tutorial.md"

// The tutorial creates its own server and data, so it starts on an empty machine.
func TestTutorial_Slow(t *testing.T) {
	bin := machinePrograms(t)
	for _, name := range []string{"root", "rootless", "container"} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			r := newBareReader(t, bin, "node1")
			r.noDoctor = true
			r.rootless = name == "rootless"
			r.unprivileged = name == "container"
			if r.unprivileged {
				r.follow(tutorialPage, "start-a-node", "without-fuse")
				r.follow(tutorialPage, "open-a-shop", "undo-an-accident", "try-a-change-on-a-branch")
				return
			}
			r.follow(tutorialPage, sectionsExcept(t, tutorialPage, "without-fuse")...)
			// A mount that is left would keep the reader from deleting the directory.
			r.awaitOutput("grep /tmp/tutorial /proc/mounts || echo no mount is left", "no mount is left")
		})
	}
}

func sectionsExcept(t *testing.T, path, anchor string) []string {
	return slices.DeleteFunc(slices.Clone(readPage(t, path).anchors), func(a string) bool { return a == anchor })
}
