package backup

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io/fs"
	"maps"
	"os"
	"path/filepath"
	"sync"
	"testing"
	"time"

	"everpage/cluster/placement"
	"everpage/wal/disk"
)

// Local is a registry of a single node: a file.
type Local struct {
	path string

	mu     sync.Mutex
	m      map[string]Current // by localKey
	before time.Time          // what Collecting said last
}

func localKey(branch uint32, shard placement.Shard) string {
	return fmt.Sprintf("%d/%d", branch, shard)
}

// openLocal reads the file in a directory, if there is one.
func openLocal(t *testing.T, dir string) *Local {
	t.Helper()
	l := &Local{path: filepath.Join(dir, "backup.json"), m: map[string]Current{}}
	b, err := os.ReadFile(l.path)
	if err == nil {
		err = json.Unmarshal(b, &l.m)
	}
	if err != nil && !errors.Is(err, fs.ErrNotExist) {
		t.Fatal(err)
	}
	return l
}

// restoredLocal is a new registry with what a root says.
func restoredLocal(t *testing.T, root *Root) *Local {
	t.Helper()
	l := openLocal(t, t.TempDir())
	for _, b := range root.Branches {
		for _, m := range b.Manifests {
			l.m[localKey(b.Branch, m.Shard)] = Current{Ref: m.Ref, LSN: m.LSN, Epoch: 1}
		}
	}
	return l
}

// Forget takes back all that is known of a branch: what was uploaded of it is an orphan.
func (l *Local) Forget(branch uint32) error {
	l.mu.Lock()
	defer l.mu.Unlock()
	next := map[string]Current{}
	for k, c := range l.m {
		var b, shard uint32
		if _, err := fmt.Sscanf(k, "%d/%d", &b, &shard); err != nil || b != branch {
			next[k] = c
		}
	}
	return l.save(next)
}

// save replaces the file. The caller holds mu.
func (l *Local) save(next map[string]Current) error {
	b, err := json.MarshalIndent(next, "", " ")
	if err != nil {
		return err
	}
	if err := disk.Swap(l.path, b); err != nil {
		return err
	}
	l.m = next
	return nil
}

// Current implements Registry.
func (l *Local) Current(branch uint32, shard placement.Shard) Current {
	l.mu.Lock()
	defer l.mu.Unlock()
	c := l.m[localKey(branch, shard)]
	c.Epoch = max(c.Epoch, 1)
	return c
}

// Set implements Registry.
func (l *Local) Set(_ context.Context, branch uint32, shard placement.Shard, old Current, n Next) error {
	l.mu.Lock()
	defer l.mu.Unlock()
	key := localKey(branch, shard)
	if have := l.m[key]; have.Ref != old.Ref {
		return fmt.Errorf("%w: %q, not %q", ErrConflict, have.Ref, old.Ref)
	}
	if !n.Oldest.IsZero() && n.Oldest.Before(l.before) {
		return fmt.Errorf("%w: written %s, collected up to %s", ErrConflict, n.Oldest, l.before)
	}
	next := maps.Clone(l.m)
	next[key] = Current{Ref: n.Ref, LSN: n.LSN, Epoch: 1}
	return l.save(next)
}

// Collecting implements Registry.
func (l *Local) Collecting(_ context.Context, before time.Time) error {
	l.mu.Lock()
	defer l.mu.Unlock()
	if before.After(l.before) {
		l.before = before
	}
	return nil
}

// Term implements Registry.
func (l *Local) Term() uint64 { return 1 }

// ReadBarrier implements Registry.
func (l *Local) ReadBarrier(context.Context) error { return nil }

// Mine implements Registry.
func (l *Local) Mine(uint32) []placement.Shard { return allShards(testShards) }

// Leads implements Registry.
func (l *Local) Leads() bool { return true }
