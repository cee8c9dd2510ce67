package sim

import (
	"context"
	"strings"
	"sync"
	"sync/atomic"
	"testing/synctest"
	"time"

	"everpage/backup/store"
	"everpage/deploy/test/storetest"
)

// storeLatency lets other events fall between the requests of an upload or a collection.
const storeLatency = 10 * time.Millisecond

// layerDelay is how long the upload of a layer takes after slow-layers. It stands for the size of a real base backup.
const layerDelay = 2 * time.Minute

var (
	errUnavailable = &store.Error{Op: "request", Kind: store.ErrUnavailable, Err: storetest.ErrInjected}
	errDenied      = &store.Error{Op: "request", Kind: store.ErrAuth, Err: storetest.ErrInjected}
)

// storeMode decides the fate of one request.
type storeMode func(operation string) storetest.Fault

var storeModes = map[string]storeMode{
	"down":  func(string) storetest.Fault { return storetest.Fault{Err: errUnavailable} },
	"hangs": func(string) storetest.Fault { return storetest.Fault{Delay: time.Minute, Err: errUnavailable} },
	"slow":  func(string) storetest.Fault { return storetest.Fault{Delay: randomDuration(5 * time.Second)} },
	"flaky": func(string) storetest.Fault {
		outcomes := []storetest.Fault{{Err: errUnavailable}, {After: errUnavailable}, {Truncate: true}, {}, {}, {}, {}, {}}
		return outcomes[chance.IntN(len(outcomes))]
	},
	"loses-replies": onWrites(storetest.Fault{After: errUnavailable}),
	"read-only":     onWrites(storetest.Fault{Err: errDenied}),
}

func onWrites(fault storetest.Fault) storeMode {
	return func(operation string) storetest.Fault {
		if operation == "put" || operation == "delete" {
			return fault
		}
		return storetest.Fault{}
	}
}

// bucket is the object store, with the faults that each node sees.
type bucket struct {
	objects    *storetest.Memory
	snapshot   *storetest.Memory // nil until one is taken
	capacity   atomic.Int64      // see limited
	slowLayers atomic.Bool       // see layerDelay
	moves      int               // changes its URL

	mu       sync.Mutex
	modes    map[string]storeMode         // by node
	observer func(operation, name string) // nil unless an event waits for a request
}

func newBucket() *bucket {
	return &bucket{objects: storetest.NewMemory(), modes: map[string]storeMode{}}
}

// connect returns the store as a process of a node sees it. No request begins once killed reports true.
func (b *bucket) connect(node string, killed func() bool) store.Store {
	return &storetest.Faulty{Store: limited{b.objects, &b.capacity}, Decide: func(operation, name string) storetest.Fault {
		if killed() {
			return storetest.Fault{Delay: storeLatency, Err: errUnavailable}
		}
		b.mu.Lock()
		defer b.mu.Unlock()
		if b.observer != nil {
			b.observer(operation, name)
		}
		var fault storetest.Fault
		if mode := b.modes[node]; mode != nil {
			fault = mode(operation)
		}
		if b.slowLayers.Load() && operation == "put" && strings.Contains(name, "layers/") {
			fault.Delay += layerDelay
		}
		fault.Delay += storeLatency
		return fault
	}}
}

func (b *bucket) observe(observer func(operation, name string)) {
	b.mu.Lock()
	defer b.mu.Unlock()
	b.observer = observer
}

// copyObjects makes one store a copy of another, in a moment in which no node runs.
func copyObjects(ctx context.Context, to, from *storetest.Memory) error {
	synctest.Wait()
	err := to.List(ctx, "", func(object store.Info) error { return to.Delete(ctx, object.Name) })
	if err != nil {
		return err
	}
	return from.List(ctx, "", func(object store.Info) error {
		body, err := store.ReadAll(ctx, from, object.Name, 0, -1)
		if err != nil {
			return err
		}
		return to.Put(ctx, object.Name, store.Bytes(body))
	})
}

func (w *world) requireBucket() *bucket {
	if w.bucket == nil {
		w.failf("the last event needs a cluster with an object store")
	}
	return w.bucket
}

func (w *world) breakStore(a *arguments) {
	b := w.requireBucket()
	machines, name := a.machines(), a.next()
	if storeModes[name] == nil {
		w.failf("unknown mode %q; see storeModes", name)
	}
	b.mu.Lock()
	defer b.mu.Unlock()
	for _, m := range machines {
		b.modes[m.name] = storeModes[name]
	}
}

func (w *world) mendStore() {
	if w.bucket == nil {
		return
	}
	w.bucket.mu.Lock()
	defer w.bucket.mu.Unlock()
	clear(w.bucket.modes)
	w.bucket.capacity.Store(0)
	w.bucket.slowLayers.Store(false)
}

func (w *world) slowLayers(*arguments) { w.requireBucket().slowLayers.Store(true) }

func (w *world) snapshotStore(*arguments) {
	b := w.requireBucket()
	b.snapshot = storetest.NewMemory()
	w.must(copyObjects(w.ctx, b.snapshot, b.objects))
}

func (w *world) setStoreBack(*arguments) {
	b := w.requireBucket()
	if b.snapshot == nil {
		return
	}
	w.must(copyObjects(w.ctx, b.objects, b.snapshot))
	for _, s := range w.sources {
		s.ledger.distrustStore()
	}
}

func (w *world) awaitStore(a *arguments) {
	b := w.requireBucket()
	wanted, text := a.next(), a.next()
	ctx, seen := context.WithTimeout(w.ctx, time.Minute)
	defer seen()
	b.observe(func(operation, name string) {
		if operation == wanted && strings.Contains(name, text) {
			seen()
		}
	})
	<-ctx.Done()
	b.observe(nil)
}
