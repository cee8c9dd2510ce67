package sim

// This file checks reads of the latest state. They leave out some nodes, but are never behind one that asked them all.

import (
	"cmp"
	"time"

	"everpage/pageapi"
	"everpage/wal/retry"
)

// monotonicPause is short enough for most reads to rely on the promises that an earlier one got.
const monotonicPause = 60 * time.Millisecond

// readFresh commits, and requires that a read without an LSN has that commit much sooner than a batch would end.
func (w *world) readFresh(a *arguments) {
	s := a.source()
	client := w.newClient(s.name, w.machinesIn(running)...)
	defer client.Close()
	s.commit()
	last := s.primary().Last()
	time.Sleep(rushEvery)
	_, lsn, err := client.RelSize(w.ctx, pageapi.Position{}, last.Relations()[0].Fork)
	w.must(err)
	if lsn < last.LSN {
		w.failf("the latest state is %s, before %s", lsn, describe(last))
	}
}

// readMonotonically runs in the background. The guarantee holds only for nodes that respond, so the script must not stop
// any or cut it off from the client meanwhile. Nor may main return to an earlier lineage.
func (w *world) readMonotonically(a *arguments) {
	s := a.source()
	end := time.Now().Add(a.duration(a.next()))
	witness := w.newClient(s.name, w.machinesIn(running)...)
	reader := w.newClient(s.name, w.machinesIn(running)...)
	w.background.Go(func() {
		defer witness.Close()
		defer reader.Close()
		for time.Now().Before(end) {
			seen, err := witness.Resolve(w.ctx, pageapi.Target{})
			w.must(err)
			got, err := reader.State(w.ctx, pageapi.Position{})
			w.must(err)
			if cmp.Or(cmp.Compare(got.Branch, seen.Branch), cmp.Compare(got.LSN, seen.LSN)) < 0 {
				w.failf("the latest state went back from %s of lineage %d to %s of lineage %d", seen.LSN, seen.Branch, got.LSN, got.Branch)
			}
			w.must(retry.Sleep(w.ctx, monotonicPause))
		}
	})
}
