package restore

import (
	"os"
	"testing"

	"everpage/cmd/compute/clone"
)

func TestLeftoversExist(t *testing.T) {
	kept, dropped := t.TempDir(), t.TempDir()
	c := &clone.Clone{Dir: t.TempDir(), Tablespaces: []string{kept, dropped}}
	want := []string{clone.OverlayOf(c.Dir), kept + "/.everpage"}
	for _, dir := range want {
		if err := os.Mkdir(dir, 0o700); err != nil {
			t.Fatal(err)
		}
	}
	if got := leftovers(c); len(got) != len(want) {
		t.Errorf("got %q, want %q", got, want)
	}
}
