package main

import (
	"os"
	"os/exec"
	"path/filepath"
	"testing"

	"everpage/deploy/test/nodetest"
	"everpage/deploy/test/pgtest"
)

// TestChaos_Slow injects a few faults of the kinds that are over quickly. `make chaos` does all of them, many times.
func TestChaos_Slow(t *testing.T) {
	needMachines(t)
	binary, err := nodetest.Build(t.Context(), t.TempDir())
	if err != nil {
		t.Fatal(err)
	}
	for _, c := range []struct {
		shape
		kinds []string
	}{
		{shapes[0], []string{"kill", "partition-out", "primary"}},
		{shapes[1], []string{"leader-in-move"}},
		{shapes[2], []string{"kill-archivers"}},
	} {
		dir, err := pgtest.TempDir("", "everpage-chaos-")
		if err != nil {
			t.Fatal(err)
		}
		const seed = 1
		outcomes, err := chaos(t.Context(), options{
			binary: binary, dir: filepath.Clean(dir), seed: seed, kinds: c.kinds, injections: 1, shape: c.shape, shards: 16, logf: t.Logf,
		})
		if err != nil {
			t.Errorf("seed %d: %v", seed, err)
		}
		for _, o := range outcomes {
			if !o.ok() {
				t.Errorf("seed %d: %s with %d replicas: not survived as it should be; files in %s", seed, o.Kind, c.replicas, dir)
			}
		}
	}
}

// needMachines makes sure that networks can be made.
func needMachines(t *testing.T) {
	t.Helper()
	pgtest.NeedsServer(t)
	if os.Geteuid() != 0 {
		t.Fatal("partitions are made in network namespaces, which only root may make: run the tests as root")
	}
	if out, err := exec.CommandContext(t.Context(), "./tools.sh").CombinedOutput(); err != nil {
		t.Fatalf("tools.sh: %v\n%s", err, out)
	}
}
