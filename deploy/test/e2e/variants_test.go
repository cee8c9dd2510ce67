package e2e

import (
	"slices"
	"testing"

	"everpage/deploy/test/nodetest"
)

// The variants of the binary that the long tests of mounts build.
var (
	// pacedHydration reads two block numbers from the file "pace" beside the binary, while that exists. Each relation file
	// is fetched slowly from the first on, and not beyond the second. The server's own reads are unaffected.
	pacedHydration = []nodetest.Edit{
		{File: "pageapi/overlay/hydrate.go", Pattern: `import \(`, Replacement: `${0} paceFmt "fmt"; paceOS "os"; paceTime "time"`},
		{File: "pageapi/overlay/hydrate.go", Pattern: `n := min\(rangePages, blocks-first\)`, Replacement: `${0}
			for program, _ := paceOS.Executable(); ctx.Err() == nil; {
				pace, err := paceOS.ReadFile(program[:len(program)-len("everpage")] + "pace")
				var from, to pg.BlockNumber
				paceFmt.Sscan(string(pace), &from, &to)
				if err != nil || first < from {
					break
				}
				paceTime.Sleep(paceTime.Duration(n) * 2 * paceTime.Millisecond)
				if first < to {
					break
				}
			}`},
	}

	// constantEviction evicts all that it can, and gives servers hardly any buffers. The mount logs "swept BASE PAGES" after
	// each eviction, and "rebuilt BASE PAGES" when evicted pages are read.
	constantEviction = []nodetest.Edit{
		{File: "cmd/compute/mountserver/budget.go", Pattern: `(evictDownTo +=) \d+`, Replacement: "$1 0"},
		{File: "cmd/compute/mountserver/budget.go", Pattern: `(evictAbove +=) \d+`, Replacement: "$1 0"},
		{File: "cmd/compute/mountserver/decide.go", Pattern: `s.mayMoveOn\(\) && s.lastWritePays\(\):`, Replacement: "!s.moveFailed:"},
		{File: "cmd/compute/mountserver/evictor.go", Pattern: `e.dir.EvictCold,`, Replacement: "e.dir.Evict,"},
		{File: "cmd/compute/mountserver/decide.go", Pattern: `(evictAgainAfter +=) .*`, Replacement: "$1 0"},
		{File: "cmd/compute/mountserver/evictor.go", Pattern: `(idlePassEvery +=) .*`, Replacement: "$1 passEvery"},
		{File: "cmd/compute/mountserver/evictor.go", Pattern: `p.freed \+= freed`, Replacement: `${0}; println("swept", e.dir.Base().LSN, freed/pg.BlockSize)`},
		{File: "pageapi/overlay/remote.go", Pattern: `return d.applyDifferences\(`, Replacement: `println("rebuilt", d.Base().LSN, r.n); ${0}`},
		{File: "cmd/compute/clone/config.go", Pattern: `("shared_buffers"), "128MB"`, Replacement: `$1, "1MB"`},
	}

	// fewBuffers makes the server of a branch write and read pages all the time.
	fewBuffers = []nodetest.Edit{{File: "cmd/compute/clone/config.go", Pattern: `("shared_buffers"), "128MB"`, Replacement: `$1, "1MB"`}}

	// faultyRedo changes one byte of an inserted row that ends with "redo is right".
	faultyRedo = []nodetest.Edit{{File: "redo/heap.go", Pattern: `copy\(t\[heap.HeaderSize:\], body\)`, Replacement: `${0}
		if string(t[len(t)-13:]) == "redo is right" { t[len(t)-5] = 't' }`}}

	// withoutDifferences is faulty: it returns the nodes' version of an evicted page.
	withoutDifferences = slices.Concat(constantEviction, []nodetest.Edit{
		{File: "pageapi/overlay/differences.go", Pattern: `func \(d difference\) apply\(.*\{`, Replacement: "${0} return true"},
	})
)

// CI does not run the long tests, so a change that breaks its variant must show here.
func TestVariantsFitTheCode(t *testing.T) {
	for _, edit := range slices.Concat(pacedHydration, fewBuffers, faultyRedo, withoutDifferences) {
		if err := edit.Check("../../.."); err != nil {
			t.Error(err)
		}
	}
}
