// Package runstate locates the files in which resumable test runs record their progress, outside the repository.
package runstate

import (
	"context"
	"os"
	"path/filepath"

	"everpage/deploy/postgres"
)

// Path returns override if it is set. Otherwise it returns the path of the named file in the "runs" directory of the
// test servers' cache, and creates that directory.
func Path(ctx context.Context, override, name string) (string, error) {
	if override != "" {
		return override, nil
	}
	cache, err := postgres.CacheDir(ctx)
	if err != nil {
		return "", err
	}
	dir := filepath.Join(cache, "runs")
	return filepath.Join(dir, name), os.MkdirAll(dir, 0o755)
}
