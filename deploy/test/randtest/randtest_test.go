package randtest

import "testing"

func TestSeedIsTakenBack(t *testing.T) {
	t.Setenv("EVERPAGE_TEST_SEED", "7")
	if got := Seed(t); got != 7 {
		t.Errorf("seed %d, want 7", got)
	}
	if a, b := New(t).Uint64(), New(t).Uint64(); a != b {
		t.Errorf("%d and %d of one seed", a, b)
	}
}

func TestSeedIsFixedUnlessANewOneIsRequested(t *testing.T) {
	t.Setenv("EVERPAGE_TEST_SEED", "")
	fixed := Seed(t)
	if again := Seed(t); again != fixed {
		t.Errorf("the seed changed from %d to %d", fixed, again)
	}
	t.Run("subtest", func(t *testing.T) {
		if Seed(t) == fixed {
			t.Error("two tests have one seed")
		}
	})
	t.Setenv("EVERPAGE_TEST_SEED", "new")
	if a, b := Seed(t), Seed(t); a == b {
		t.Error("a new seed was repeated")
	}
}
