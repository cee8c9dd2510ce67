package follow

import (
	"testing"
	"time"
)

// A base backup that was in vain many times is not taken over and over.
func TestRestartWait(t *testing.T) {
	for n, want := range map[int]time.Duration{manyRestarts: time.Minute, manyRestarts + 1: 2 * time.Minute, manyRestarts + 5: 32 * time.Minute, manyRestarts + 99: time.Hour} {
		if got := restartWait(n); got != want {
			t.Errorf("%d restarts: %s, want %s", n, got, want)
		}
	}
}

// A change of what is agreed on interrupts following only where something else is to be followed.
func TestDiffers(t *testing.T) {
	main := target{Conninfo: "c", Branch: 1, Imported: true}
	importing := target{Conninfo: "c", Branch: 1, Imported: true, Mine: true} // behind a hole
	done := target{Conninfo: "c", Branch: 2, Imported: true}
	for _, c := range []struct {
		what      string
		now, next target
		using     uint32
		want      bool
	}{
		{"nothing changed", main, main, 1, false},
		{"main moved", main, done, 1, true},
		{"main moved while a branch was being forked for it", main, done, 2, false},
		{"this node is to import", main, importing, 1, true},
		{"while it does so", importing, importing, 0, false},
		{"with its branch", importing, importing, 2, false},
		{"when that is complete", importing, done, 2, false},
		{"another node took the import", importing, main, 2, true},
		{"a first import", target{Conninfo: "c", Mine: true}, target{Conninfo: "c"}, 0, true},
		{"another primary", main, target{Conninfo: "d", Branch: 1, Imported: true}, 1, true},
	} {
		if got := c.now.differs(c.next, c.using); got != c.want {
			t.Errorf("%s: %t", c.what, got)
		}
	}
}
