package randtest

import "testing"

func TestSeedIsTakenBack(t *testing.T) {
	t.Setenv("EVERPAGE_SEED", "7")
	if got := Seed(t); got != 7 {
		t.Errorf("seed %d, want 7", got)
	}
	if a, b := New(t).Uint64(), New(t).Uint64(); a != b {
		t.Errorf("%d and %d of one seed", a, b)
	}
	t.Setenv("EVERPAGE_SEED", "")
	if a, b := Seed(t), Seed(t); a == b {
		t.Error("two tests have one seed")
	}
}
