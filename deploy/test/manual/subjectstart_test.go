package manual

import "testing"

var startSubject = subject{}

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
			r.follow("docs/tutorial.md")
		})
	}
}
