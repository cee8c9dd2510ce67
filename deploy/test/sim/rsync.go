package sim

// This file copies the object store as rsync does: it lists each directory at some time, and transfers the listed objects
// later, unless they have vanished. The cluster knows nothing of it.

import (
	"cmp"
	"errors"
	"slices"
	"strings"
	"time"

	"everpage/backup/store"
	"everpage/cmd/node"
)

// rsync is a copy in progress.
type rsync struct {
	began  time.Time
	debts  map[*source][]debt // of the store at that time
	dirs   []string           // that were listed
	listed []string           // objects
}

// listForRsync lists a directory, such as layers, in all sources. The first listing begins a copy.
func (w *world) listForRsync(a *arguments) {
	if w.rsync == nil {
		w.rsync = &rsync{debts: map[*source][]debt{}}
		for _, s := range w.sources {
			_, _ = s.currentLineages() // if no node answers, the earlier claims are checked
			w.rsync.debts[s] = s.ledger.owedByStore()
		}
		w.rsync.began = time.Now()
	}
	w.rsync.list(w.objectNames(""), a.next()+"/")
}

func (r *rsync) list(objects []string, dir string) {
	for _, name := range objects {
		isIn := func(dir string) bool { return strings.Contains(name, dir) }
		if isIn(dir) && !slices.ContainsFunc(r.dirs, isIn) {
			r.listed = append(r.listed, name)
		}
	}
	r.dirs = append(r.dirs, dir)
}

// finishRsync lists the remaining directories and transfers all objects. If the copy took less than the grace period, it
// must recover the commits that the store had when it began, unless they have expired since.
func (w *world) finishRsync(*arguments) {
	r := w.rsync
	w.rsync = nil
	if r == nil || time.Since(r.began) >= cmp.Or(w.settings.GCGrace, node.Defaults().GCGrace) {
		return
	}
	r.list(w.objectNames(""), "")
	copied := newBucket()
	for _, name := range r.listed {
		body, err := store.ReadAll(w.ctx, w.bucket.objects, name, 0, -1)
		if errors.Is(err, store.ErrNotExist) {
			continue
		}
		w.must(err)
		w.must(copied.objects.Put(w.ctx, name, store.Bytes(body)))
	}
	debts := map[*source][]debt{}
	for _, s := range w.sources {
		debts[s] = slices.DeleteFunc(s.ledger.owedByStore(), func(d debt) bool {
			return !slices.ContainsFunc(r.debts[s], func(earlier debt) bool { return earlier.Commit == d.Commit })
		})
	}
	w.drillFrom(copied, debts)
}

// rsync draws a round in which the store is copied, in any order of its directories.
func (g *generator) rsync() {
	dirs := []string{"layers", "manifests", "root", "wal"}
	for _, i := range g.Perm(len(dirs))[1:] {
		g.add("rsync-list %s", dirs[i])
		choose(g, g.turmoil, g.workload, g.workload)()
		g.collect()
	}
	g.add("rsync-finish")
}
