package clone

import (
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"strings"
)

// nodeSlotPrefix begins the names of the replication slots that nodes create on the server that they follow.
const nodeSlotPrefix = "everpage_"

// checkNotFollowed fails if nodes follow a clone as their primary. The evidence is in the clone's own files, so it holds
// for any cluster, and also while the server or the nodes are down.
func (h Home) checkNotFollowed(name string) error {
	if c, err := h.Get(name); err == nil && c.Kind() == KindWriter { // its slot belongs to the SQL endpoint
		return nil
	}
	if _, err := os.Lstat(filepath.Join(h.data(name), "standby.signal")); err == nil {
		return nil
	}
	slots, err := os.ReadDir(filepath.Join(h.data(name), "pg_replslot"))
	if errors.Is(err, fs.ErrNotExist) {
		return nil
	}
	if err != nil {
		return fmt.Errorf("could not check whether nodes follow clone %q as their primary: %w", name, err)
	}
	for _, slot := range slots {
		if strings.HasPrefix(slot.Name(), nodeSlotPrefix) {
			return fmt.Errorf("cannot delete clone %q: it is a primary that nodes follow, through the replication slot %q; "+
				"detach them first, or add --force if it is no longer the primary", name, slot.Name())
		}
	}
	return nil
}
