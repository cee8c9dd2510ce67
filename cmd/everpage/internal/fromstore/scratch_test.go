package fromstore

import (
	"os"
	"path/filepath"
	"strings"
	"testing"
)

func TestScratchIsOnTheFileSystemOfTheDestination(t *testing.T) {
	parent, other := t.TempDir(), t.TempDir()
	memory, err := os.MkdirTemp("/dev/shm", "everpage-")
	if err != nil {
		t.Fatal(err)
	}
	defer os.RemoveAll(memory)
	mounted := filepath.Join(parent, "mounted")
	if err := os.Symlink(memory, mounted); err != nil {
		t.Fatal(err)
	}
	for destination, want := range map[string]string{"": other, filepath.Join(parent, "absent", "data"): parent, mounted: mounted} {
		b, err := New(Options{TempDir: other, Task: Task{Destination: destination}})
		if err != nil {
			t.Fatal(err)
		}
		_, err = os.Stat(b.scratch.data())
		if text := b.NameScratch(err).Error(); !strings.Contains(text, "are in "+want+";") {
			t.Errorf("the files for %q belong in %s, but: %s", destination, want, text)
		}
		if err := b.Close(); err != nil {
			t.Error(err)
		}
	}
}
