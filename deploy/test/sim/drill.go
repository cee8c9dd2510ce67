package sim

import (
	"os"
	"time"
)

// drill recovers a read-only node from a copy of the object store. It must serve all that the cluster has claimed of the
// store so far, whatever faults are going on.
func (w *world) drill() {
	original := w.requireBucket()
	debts := map[*source][]debt{}
	for _, s := range w.sources {
		_, _ = s.currentLineages() // if no node answers, the earlier claims are checked
	}
	copied := newBucket()
	w.must(copyObjects(w.ctx, copied.objects, original.objects))
	for _, s := range w.sources {
		debts[s] = s.ledger.owedByStore()
	}
	w.drillFrom(copied, debts)
}

// drillFrom recovers a read-only node from a store, which must serve the debts of each source.
func (w *world) drillFrom(copied *bucket, debts map[*source][]debt) {
	m := &machine{w: w, name: "drill", ip: "127.77.3.1", bucket: copied}
	cfg := w.settings
	cfg.Recover, cfg.ReadOnly = true, true
	m.launch(cfg)
	m.awaitUp()
	for _, s := range w.sources {
		client := w.newClient(s.name, m)
		w.await("recovering what the object store is said to have", 2*time.Minute, func() error {
			list, err := fetchLineages(w.ctx, client)
			if err != nil {
				return err
			}
			return s.checkDebts(client, list, debts[s])
		})
		w.must(client.Close())
	}
	m.stop()
	w.must(os.RemoveAll(m.data))
}
