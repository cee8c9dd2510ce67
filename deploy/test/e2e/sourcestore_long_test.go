//go:build long

package e2e

import (
	"errors"
	"fmt"
	"maps"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"time"

	"everpage/backup"
	"everpage/backup/store"
	"everpage/deploy/test/nodetest"
	"everpage/deploy/test/pgtest"
	"everpage/pageapi"
	pb "everpage/pageapi/pagepb/everpage/v1"
	"everpage/wal/disk"
	"everpage/wal/pg"
)

// sharedStore is an encrypted object store with several sources, and what is known of them.
type sharedStore struct {
	t         *testing.T
	dir, keys string
	primaries map[string]*pgtest.Server
	digests   map[string]map[pg.LSN]uint64
}

// config is that of a node whose hours can be shortened.
func (s *sharedStore) config(args ...string) nodetest.Config {
	self, err := os.Executable()
	noError(s.t, err)
	return nodetest.Config{Binary: everpage, Data: filepath.Join(s.t.TempDir(), "node"), Command: []string{self}, Env: []string{hourEnv + "=1h"}, Args: s.args(args...)}
}

func (s *sharedStore) args(more ...string) []string {
	return append([]string{"--store", "file://" + s.dir, "--store-key-file", s.keys, "--shards", "4"}, more...)
}

// change writes to a source's primary, backs that up and records its digest.
func (s *sharedStore) change(n *nodetest.Node, name string) {
	s.t.Helper()
	n = n.Source(name)
	s.primaries[name].MustSQL(s.t, "postgres", "create table if not exists t (i int, name text)", "insert into t select generate_series(1, 2000), '"+name+"'")
	at := caughtUp(s.t, n, s.primaries[name])
	n.Must(s.t, "backup", "now")
	sum, _, err := n.Digest(s.t.Context(), at)
	noError(s.t, err)
	s.digests[name] = map[pg.LSN]uint64{at: sum}
}

func (s *sharedStore) compare(n *nodetest.Node, names ...string) {
	s.t.Helper()
	for _, name := range names {
		for at := range s.digests[name] {
			waitReadable(s.t, n.Source(name), at)
		}
		compareDigests(s.t, n.Source(name), s.digests[name])
	}
}

func (s *sharedStore) glob(pattern string) []string {
	found, err := filepath.Glob(filepath.Join(s.dir, pattern))
	noError(s.t, err)
	return found
}

// awaitRoot waits until a named source has a root that says whether it is removed.
func (s *sharedStore) awaitRoot(name string, removed bool) {
	s.t.Helper()
	keys, keysErr := store.ReadKeys(s.keys)
	files, err := store.OpenFile(s.dir)
	noError(s.t, errors.Join(keysErr, err))
	eventually(s.t, "the root of "+name+" is written", func() (bool, string) {
		dirs := s.glob("sources/" + name + ".*")
		if len(dirs) != 1 {
			return false, fmt.Sprint(dirs)
		}
		root, err := backup.ReadRoot(s.t.Context(), store.Below(store.Encrypt(files, keys), "sources/"+filepath.Base(dirs[0])+"/"))
		return err == nil && root.Removed == removed, fmt.Sprintf("%+v, %v", root, err)
	})
}

// phases are those of a node's sources, by name.
func (s *sharedStore) phases(n *nodetest.Node) map[string]string {
	s.t.Helper()
	admin, _, err := newClient(s.t, n).Admin(s.t.Context())
	noError(s.t, err)
	resp, err := admin.ListSources(s.t.Context(), &pb.ListSourcesRequest{})
	noError(s.t, err)
	phases := map[string]string{}
	for _, source := range resp.Sources {
		phases[source.Name] = source.Phase
	}
	return phases
}

func (s *sharedStore) awaitPhases(n *nodetest.Node, want map[string]string) {
	s.t.Helper()
	eventually(s.t, fmt.Sprint("the sources are ", want), func() (bool, string) {
		got := s.phases(n)
		return maps.Equal(got, want), fmt.Sprint(got)
	})
}

// TestSourcesInTheObjectStore takes three sources through collection, removal, deletion and recovery.
func TestSourcesInTheObjectStore(t *testing.T) {
	t.Parallel()
	ctx := t.Context()
	s := &sharedStore{t: t, dir: t.TempDir(), keys: filepath.Join(t.TempDir(), "keys"), primaries: map[string]*pgtest.Server{}, digests: map[string]map[pg.LSN]uint64{}}
	noError(t, store.AddKey(s.keys, "first"))
	old, names := nodetest.New(t, s.config()), []string{"billing", "crm", "default"}
	for _, name := range names {
		s.primaries[name] = newPrimary(t, map[string]string{"autovacuum": "off"})
		attach(t, old.Source(name), s.primaries[name])
		s.change(old, name)
		if name != "billing" {
			continue
		}
		// A named source alone protects the store.
		s.refusesStrangers()
	}

	// The branches of billing are 1 and 4, around those of the others.
	billing := old.Source("billing")
	billing.Must(t, "attach", s.primaries["billing"].URI("postgres"), "--new-history", "--wait", "--quiet")
	onBranch(t, billing, 4, 1)
	s.change(old, "billing")
	billing.Must(t, "retention", "set", "9d", "--yes")
	billing.Must(t, "keep", "add", "audit")
	lease, err := newClient(t, billing).Lease(ctx, pageapi.Lease{Pos: pageapi.Position{Branch: 4, LSN: caughtUp(t, billing, s.primaries["billing"])}}, time.Hour)
	noError(t, err)
	for _, name := range names {
		s.change(old, name)
		old.Source(name).Must(t, "gc")
	}
	for _, name := range names {
		if r := old.Source(name).Run(ctx, "verify"); r.Code != 0 || strings.Contains(r.Stdout+r.Stderr, "not ours") {
			t.Errorf("verify of %s: %+v", name, r)
		}
	}

	refused(t, old, 3, []string{`source "nobody" does not exist`}, "source", "rm", "nobody", "--yes")
	refused(t, old, 2, []string{"--yes"}, "source", "rm", "crm")
	crm := s.primaries["crm"]
	crm.MustSQL(t, "postgres", "alter system set synchronous_standby_names = '*'", "select pg_reload_conf()")
	eventually(t, "the setting is in force", func() (bool, string) {
		rows := crm.MustSQL(t, "postgres", "show synchronous_standby_names")
		return rows[0][0] == "*", fmt.Sprint(rows)
	})
	refused(t, old, 1, []string{"synchronous_standby_names"}, "source", "rm", "crm", "--yes")
	s.awaitPhases(old, map[string]string{"billing": "following", "crm": "following", "default": "following"})
	old.Must(t, "source", "rm", "crm", "--yes", "--force")
	crm.MustSQL(t, "postgres", "alter system reset synchronous_standby_names", "select pg_reload_conf()")
	if slots := crm.MustSQL(t, "postgres", "select slot_name from pg_replication_slots"); len(slots) > 0 {
		t.Errorf("slots are left: %v", slots)
	}
	refused(t, old.Source("crm"), 3, []string{"was removed"}, "info")
	old.Must(t, "source", "rm", "crm", "--undo")
	s.compare(old, "crm")
	s.awaitRoot("crm", false)
	old.Must(t, "source", "rm", "crm", "--yes")
	s.awaitRoot("crm", true)

	earlier := nodetest.Config{Binary: releaseBefore(t, "0.2"), Data: filepath.Join(t.TempDir(), "node"), Args: s.args("--recover")}
	if n, err := nodetest.Start(ctx, earlier); err == nil || !strings.Contains(err.Error(), "use the newer release") {
		n.Kill9()
		t.Fatalf("a recovery by release 0.2: %v", err)
	}

	// The first recovery fails halfway, at the last source, and is repeated. The old node still runs.
	layers := s.glob("sources/crm.*/layers")[0]
	noError(t, os.Rename(layers, layers+".away"))
	cfg := s.config("--node", "second", "--recover")
	if n, err := nodetest.Start(ctx, cfg); err == nil || !strings.Contains(err.Error(), "--recover-skip crm.") {
		n.Kill9()
		t.Fatalf("a recovery without the layers of one source: %v", err)
	}
	noError(t, os.Rename(layers+".away", layers))
	for _, name := range []string{"billing", "default"} {
		refused(t, old.Source(name), 1, []string{"belongs to another cluster"}, "backup", "now")
		refused(t, old.Source(name), 1, []string{"belongs to another cluster"}, "gc")
	}
	old.Kill9()
	second := nodetest.New(t, cfg)
	s.awaitPhases(second, map[string]string{"billing": "following", "crm": "removed", "default": "following"})
	second.Must(t, "source", "rm", "crm", "--undo")
	s.compare(second, names...)
	billing = second.Source("billing")
	onBranch(t, billing, 4, 1)
	if _, err := newClient(t, billing).Lease(ctx, lease, time.Hour); err != nil {
		t.Errorf("the lease: %v", err)
	}
	var policy struct{ Seconds int }
	if err := billing.JSON(ctx, &policy, "retention", "show"); err != nil || policy.Seconds != 9*24*3600 {
		t.Errorf("the retention is %+v, %v", policy, err)
	}
	wantText(t, billing.Must(t, "keep", "list"), "audit")
	waitFollow(t, billing, "the old node's slot is known", func(f nodetest.Follow) bool {
		return strings.Contains(fmt.Sprint(f.Warnings), "billing_node1, from before this cluster was recovered")
	})

	// A day passes for crm and for the default source.
	second.Must(t, "source", "rm", "crm", "--yes")
	second.Must(t, "source", "rm", "default", "--yes")
	restart := func(hour string, args ...string) {
		t.Helper()
		second.Kill9()
		second.SetBinary(everpage, hourEnv+"="+hour)
		second.SetArgs(s.args(append(args, "--node", "second")...)...)
		noError(t, second.StartAgain(ctx))
	}
	restart("50ms")
	s.awaitPhases(second, map[string]string{"billing": "following"})
	refused(t, second, 3, []string{"does not exist"}, "source", "rm", "crm", "--undo")
	eventually(t, "their objects are gone", func() (bool, string) {
		left := disk.Length(filepath.Join(s.dir, "layers")) + disk.Length(filepath.Join(s.dir, "manifests")) + disk.Length(filepath.Join(s.dir, "wal"))
		return left == 0 && len(s.glob("sources/*")) == 1, fmt.Sprint(left, " bytes and ", s.glob("sources/*"))
	})
	s.change(second, "billing")

	// The name is given again, and all is lost before that source's pages are uploaded.
	restart("1h", "--backup-rate", "8000")
	attach(t, second.Source("crm"), crm)
	onBranch(t, second.Source("crm"), 5, 1)
	s.awaitRoot("crm", false)
	second.Kill9()
	third := nodetest.New(t, s.config("--node", "third", "--recover"))
	if !strings.Contains(third.Log(), "no complete backup yet") {
		t.Errorf("the log does not name the source without a backup:\n%s", third.Log())
	}
	s.awaitPhases(third, map[string]string{"billing": "following", "crm": "following"})
	s.compare(third, "billing")
	s.change(third, "crm")

	// The backup is lost, and rebuilt.
	restored(t, third.Source("billing"))
	third.Kill9()
	noError(t, errors.Join(os.Rename(s.dir, filepath.Join(t.TempDir(), "lost")), third.StartAgain(ctx)))
	refused(t, third.Source("crm"), 5, []string{"--rebuild"}, "backup", "now")
	third.Source("crm").Must(t, "backup", "now", "--rebuild")
	for _, name := range []string{"billing", "crm"} {
		eventually(t, "the backup of "+name+" is whole", func() (bool, string) {
			r := third.Source(name).Run(ctx, "verify")
			if strings.Contains(r.Stderr, "no server answers") {
				t.Fatal("the node has ended")
			}
			return r.Code == 0, r.Stdout + r.Stderr
		})
		compareStopped(t, third.Source(name), s.primaries[name])
	}

	// A source that is skipped keeps its objects.
	third.Kill9()
	skipped := s.glob("sources/billing.*/layers/*/*")
	last := newNode(t, s.args("--recover", "--recover-skip", "billing", "--gc-grace", "1ms")...)
	s.awaitPhases(last, map[string]string{"crm": "following"})
	s.compare(last, "crm")
	last.Must(t, "gc")
	last.Source("default").Must(t, "gc")
	if left := s.glob("sources/billing.*/layers/*/*"); len(skipped) == 0 || !slices.Equal(left, skipped) {
		t.Errorf("of the layers %q, %q are left", skipped, left)
	}
}

// refusesStrangers checks that a node of another cluster cannot use the store, with or without the key.
func (s *sharedStore) refusesStrangers() {
	stranger := nodetest.Config{Binary: everpage, Data: filepath.Join(s.t.TempDir(), "stranger"), Args: s.args()}
	refusesToStart(s.t, stranger, "belongs to another cluster")
	stranger.Args = []string{"--store", "file://" + s.dir}
	refusesToStart(s.t, stranger, "--store-key-file")
}
