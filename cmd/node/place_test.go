package node

import "testing"

func TestPlaceSurvivesOnlyARestart(t *testing.T) {
	place := func(dir string) string {
		lock, err := lockData(dir)
		if err != nil {
			t.Fatal(err)
		}
		defer lock.Close()
		return placeOf(lock)
	}
	dir := t.TempDir()
	first, restarted, copied := place(dir), place(dir), place(t.TempDir())
	if restarted != first || copied == first {
		t.Errorf("at first %q, after a restart %q, in another directory %q", first, restarted, copied)
	}
}
