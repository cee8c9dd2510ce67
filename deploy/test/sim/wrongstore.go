package sim

// This file gives nodes another object store than the cluster's, or none. A script fails if such a store is changed, apart
// from the small objects with which a starting node tests it.

import (
	"context"
	"fmt"
	"slices"
	"strings"
	"time"

	"everpage/backup/store"
	"everpage/cmd/node"
	pb "everpage/pageapi/pagepb/everpage/v1"
)

type wrongStore struct {
	url    string // empty if the node has no store
	bucket *bucket
}

// located is a store at a URL.
type located struct {
	store.Store
	url string
}

func (l located) String() string { return l.url }

func (b *bucket) url() string { return "memory" + strings.Repeat("-moved", b.moves) }

// configureStore connects a process to the store that its machine has now.
func (m *machine) configureStore(cfg *node.Config, p *process) {
	if m.bucket == nil {
		return
	}
	b := m.bucket
	cfg.Store = b.url()
	if m.wrong != nil {
		b, cfg.Store = m.wrong.bucket, m.wrong.url
	}
	if cfg.Store == "" { // these settings require a store
		cfg.LocalHistory, cfg.DiskBudget = 0, 0
	}
	cfg.OpenStore = func(_ context.Context, url string) (store.Store, error) {
		return located{b.connect(m.name, p.killed.Load), url}, nil
	}
}

func (w *world) newWrongStore(url string) *wrongStore {
	b := newBucket()
	b.observe(func(operation, name string) {
		isTest := strings.HasPrefix(name, "probe/examine-") || strings.HasPrefix(name, "mark/") || strings.HasPrefix(name, "owner/heartbeat-trial-")
		if (operation == "put" || operation == "delete") && !isTest {
			go w.failf("a node has changed %s, which is not the cluster's store: %s %s", url, operation, name)
		}
	})
	return &wrongStore{url, b}
}

// giveWrongStore does not apply to a single node, whose store is always the cluster's.
func (w *world) giveWrongStore(a *arguments) {
	right := w.requireBucket()
	machines, kind := a.machines(), a.next()
	wrong := w.newWrongStore(fmt.Sprint(right.url(), "-", kind))
	switch kind {
	case "copy":
		w.must(copyObjects(w.ctx, wrong.bucket.objects, right.objects))
	case "none":
		wrong.url = ""
	case "empty":
	default:
		w.failf("unknown kind of store %q", kind)
	}
	if len(w.machinesIn(running, stopped)) < 2 {
		return
	}
	for _, m := range machines {
		m.restartWith(wrong)
	}
}

func (m *machine) restartWith(wrong *wrongStore) {
	m.stop()
	m.wrong = wrong
	m.start()
}

func (m *machine) giveRightStore() {
	if m.wrong != nil {
		m.restartWith(nil)
	}
}

// moveStore moves the backup as the manual says. The named nodes are forgotten, provided that they are a minority.
func (w *world) moveStore(a *arguments) {
	b, forgotten := w.requireBucket(), a.machines()
	members := w.machinesIn(running, stopped)
	for _, m := range members {
		m.stop()
	}
	old := w.newWrongStore(b.url())
	w.must(copyObjects(w.ctx, old.bucket.objects, b.objects))
	b.moves++
	for _, m := range members {
		if slices.Contains(forgotten, m) && 2*len(forgotten) < len(members) {
			m.wrong = old
		}
		m.start()
	}
	time.Sleep(time.Minute) // a fault that keeps the majority apart would rightly leave the backup where it was
}

// printArchiveLag prints what "everpage backup list" says of the WAL on a node, even on a follower.
func (w *world) printArchiveLag(a *arguments) []string {
	archive := a.source().listBackups(a.machine()).Archive
	return []string{fmt.Sprintf("archive lags: %t, error: %q", archive.GetLagBytes() > 0, archive.GetError())}
}

// printReports prints which commands a node answers from its store.
func (w *world) printReports(a *arguments) []string {
	s, m := a.source(), a.machine()
	verifyErr := s.backupServiceOn(m, s.verify)
	copyErr := s.backupServiceOn(m, func(ctx context.Context, service pb.BackupServiceClient) error {
		_, err := service.StoreSettings(ctx, &pb.StoreSettingsRequest{})
		return err
	})
	listed := len(s.listBackups(m).Branches) > 0
	return []string{fmt.Sprintf("verify: %t, backup copy: %t, backup list: %t", verifyErr == nil, copyErr == nil, listed)}
}
