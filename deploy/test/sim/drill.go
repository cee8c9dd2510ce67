package sim

import (
	"os"
	"time"

	"everpage/deploy/test/storetest"
	"everpage/pageapi"
)

// drill recovers a read-only node from a copy of the object store. It must serve all that the cluster has claimed of the
// store so far, whatever faults are going on.
func (w *world) drill() {
	w.refreshClaims()
	copied := w.snapshotOf(w.requireBucket().objects)
	w.drillFrom(copied, w.storeDebts())
}

func (w *world) refreshClaims() {
	for _, s := range w.sources {
		_, _ = s.currentLineages() // if no node answers, the earlier claims are checked
	}
}

func (w *world) storeDebts() map[*source][]debt {
	debts := map[*source][]debt{}
	for _, s := range w.sources {
		debts[s] = s.ledger.owedByStore()
	}
	return debts
}

func (w *world) snapshotOf(objects *storetest.Memory) *bucket {
	copied := newBucket()
	w.must(copyObjects(w.ctx, copied.objects, objects))
	return copied
}

// drillFrom recovers a read-only node from a store. Each source in debts must serve those, and pass any further checks.
func (w *world) drillFrom(copied *bucket, debts map[*source][]debt, checks ...func(*pageapi.Client) error) {
	m := &machine{w: w, name: "drill", ip: "127.77.3.1", bucket: copied}
	cfg := w.settings
	cfg.Recover, cfg.ReadOnly = true, true
	m.launch(cfg)
	m.awaitUp()
	for _, s := range w.sources {
		if _, checked := debts[s]; !checked {
			continue
		}
		client := w.newClient(s.name, m)
		w.await("recovering what the object store is said to have", 2*time.Minute, func() error {
			list, err := fetchLineages(w.ctx, client)
			if err != nil {
				return err
			}
			for _, check := range checks {
				if err := check(client); err != nil {
					return err
				}
			}
			return s.checkDebts(client, list, debts[s])
		})
		w.must(client.Close())
	}
	m.stop()
	w.must(os.RemoveAll(m.data))
}
