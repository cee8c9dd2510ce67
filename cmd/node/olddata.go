package node

import (
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
)

// clusterDir is below Config.Data: who the node is, the cluster's log and its state.
const clusterDir = "cluster"

// refuseOld refuses a data directory of a release that knew no clusters.
func refuseOld(dir string) error {
	old, path := filepath.Join(dir, "node.json"), filepath.Join(dir, clusterDir)
	if _, err := os.Stat(old); err == nil {
		return fmt.Errorf("%s was created by an early release with an unsupported format (node.json); "+
			"use an empty --data directory and attach again", dir)
	}
	_, storeErr := os.Stat(filepath.Join(dir, storeDir, "FORMAT"))
	if _, err := os.Stat(path); storeErr == nil && errors.Is(err, fs.ErrNotExist) {
		return fmt.Errorf("%s is missing, so the history in %s cannot be identified; "+
			"restore the file, or use an empty --data directory and attach again", path, dir)
	}
	return nil
}
