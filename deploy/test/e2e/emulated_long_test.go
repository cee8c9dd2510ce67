//go:build long

package e2e

import (
	"flag"
	"path/filepath"
	"strings"
	"testing"

	"everpage/deploy/test/nodetest"
	"everpage/deploy/test/workload"
)

var emulatedBinary = flag.String("emulated", "", "command that runs everpage of another architecture; see deploy/test/package/arm64-test.sh")

// A node of another architecture returns the pages of the primary, and a native node can take over its data directory.
func TestEmulatedNode(t *testing.T) {
	if *emulatedBinary == "" {
		t.Fatal("-emulated is not set: run make long SUITE=arm64")
	}
	s := newPrimary(t)
	config := nodetest.Config{Binary: *emulatedBinary, Data: filepath.Join(t.TempDir(), "node"), Args: []string{"--segment-blocks", "16"}}
	emulated := nodetest.New(t, config)
	attach(t, emulated, s)

	s.MustSQL(t, "postgres", "create table emulated as select i, 'before' v from generate_series(1, 1000) i")
	before := caughtUp(t, emulated, s)
	s.MustSQL(t, "postgres", "delete from emulated", "vacuum emulated")
	// Not Mixed: it copies databases, whose visibility bits are not in the WAL, and compareStopped cannot excuse that.
	for _, which := range []workload.Which{workload.Concurrent, workload.Indexes} {
		if _, err := workload.Run(t.Context(), s, which, workload.Options{Seed: 1}); err != nil {
			t.Fatal(err)
		}
	}
	compareStopped(t, emulated, s)

	get := []string{"page", "get", "postgres.public.emulated", "0", "--lsn", before.String(), "--format", "raw", "--timeout", "60s"}
	page := emulated.Must(t, get...)
	if !strings.Contains(page, "before") {
		t.Errorf("the page at %s lacks its rows", before)
	}
	emulated.Kill9()
	config.Binary = everpage
	native := nodetest.New(t, config)
	if native.Must(t, get...) != page {
		t.Errorf("the page at %s differs between the architectures", before)
	}
	native.Must(t, "check")
}
