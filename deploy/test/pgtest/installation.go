package pgtest

import (
	"context"
	"fmt"
	"os/exec"
	"path/filepath"
	"strings"
	"sync"

	"everpage/deploy/postgres"
)

// installation is an installed release of PostgreSQL.
type installation struct {
	bin       string
	templates string // the path prefix of its cached initdb results
}

type releaseKey struct {
	major   int
	release string
}

// installations maps a releaseKey to its installation. Locating one costs about as much as starting a server.
var installations sync.Map

// install locates a release of a major version, and installs it if it is absent. An empty release means the newest.
func install(ctx context.Context, major int, release string) (installation, error) {
	key := releaseKey{major, release}
	if found, ok := installations.Load(key); ok {
		return found.(installation), nil
	}
	bin, err := postgres.FetchRelease(ctx, major, release)
	if err != nil {
		return installation{}, err
	}
	if release, err = postgres.Release(ctx, bin); err != nil {
		return installation{}, err
	}
	cache, err := postgres.CacheDir(ctx)
	if err != nil {
		return installation{}, err
	}
	found := installation{bin: bin, templates: filepath.Join(cache, "initdb", release)}
	installations.Store(key, found)
	return found, nil
}

// Fetch returns the bin directory of a major's server, installing it first when it is absent.
func Fetch(ctx context.Context, major int) (string, error) {
	found, err := install(ctx, major, "")
	return found.bin, err
}

// FetchTool runs a script that installs a program in the cache directory, which is its argument, unless it is there.
// It returns the path that the script prints.
func FetchTool(ctx context.Context, script string) (string, error) {
	cache, err := postgres.CacheDir(ctx)
	if err != nil {
		return "", err
	}
	var stderr strings.Builder
	cmd := exec.CommandContext(ctx, "bash", "-c", script, "fetch.sh", cache)
	cmd.Stderr = &stderr
	out, err := cmd.Output()
	if err != nil {
		return "", fmt.Errorf("fetch.sh: %w: %s", err, strings.TrimSpace(stderr.String()))
	}
	return strings.TrimSpace(string(out)), nil
}
