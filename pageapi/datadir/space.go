package datadir

import (
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"strings"
	"syscall"
)

// CheckSpace fails unless a tree fits on the file systems that it goes to, with spare bytes left on that of dir.
func CheckSpace(t *Tree, dir string, spare int64) error {
	links := map[string]string{}
	for _, e := range t.Entries() {
		if e.Mode.Type() == fs.ModeSymlink {
			links[e.Path] = e.Link
		}
	}
	need := map[uint64]int64{} // by device
	where := map[uint64]string{}
	device := map[string]uint64{}
	for _, e := range t.Entries() {
		root := dir
		if parts := strings.SplitN(e.Path, "/", 3); len(parts) == 3 && links[parts[0]+"/"+parts[1]] != "" {
			root = links[parts[0]+"/"+parts[1]]
		}
		if links[walDir] != "" && strings.HasPrefix(e.Path, walDir+"/") {
			root = links[walDir]
		}
		dev, ok := device[root]
		if !ok {
			existing, err := existingParent(root)
			if err != nil {
				return err
			}
			var st syscall.Stat_t
			if err := syscall.Stat(existing, &st); err != nil {
				return fmt.Errorf("%s: %w", existing, err)
			}
			dev = uint64(st.Dev)
			device[root], where[dev] = dev, existing
			if root == dir {
				need[dev] += spare
			}
		}
		// What a file system adds to a file is not known; a block each comes near it.
		need[dev] += (e.Size + 4095) &^ 4095
	}
	for dev, bytes := range need {
		var st syscall.Statfs_t
		if err := syscall.Statfs(where[dev], &st); err != nil {
			return fmt.Errorf("%s: %w", where[dev], err)
		}
		if free := uint64(st.Bsize) * st.Bavail; uint64(bytes) > free {
			return fmt.Errorf("not enough disk space: %d MiB are needed in %s and %d MiB are free; nothing was written", bytes>>20, where[dev], free>>20)
		}
	}
	return nil
}

// existingParent is the nearest of a path and those above it that exists.
func existingParent(p string) (string, error) {
	for {
		_, err := os.Stat(p)
		if err == nil {
			return p, nil
		}
		if !errors.Is(err, fs.ErrNotExist) || filepath.Dir(p) == p {
			return "", err
		}
		p = filepath.Dir(p)
	}
}
