package backup

import (
	"testing"

	"everpage/deploy/test/storetest"
)

func TestWriterOfManyRootsNoticesOthers(t *testing.T) {
	ctx := t.Context()
	for name, change := range map[string]func(w rootWriter) error{
		"nothing":           func(rootWriter) error { return nil },
		"a store set back":  func(w rootWriter) error { return w.store.Delete(ctx, w.newest) },
		"a second instance": func(w rootWriter) error { return w.write(ctx, Root{}) },
		"another leader": func(w rootWriter) error {
			other := rootWriter{store: w.store, epoch: w.epoch + 1}
			return other.write(ctx, Root{})
		},
	} {
		w := rootWriter{store: storetest.NewMemory(), epoch: 1}
		for range rootsPerCheck {
			if err := w.write(ctx, Root{}); err != nil {
				t.Fatal(err)
			}
		}
		if current, err := w.current(ctx); err != nil || !current || w.unlisted != 1 {
			t.Fatalf("current: %t, %v; %d checks need no full listing", current, err, w.unlisted)
		}
		if err := change(w); err != nil {
			t.Fatal(err)
		}
		if current, err := w.current(ctx); err != nil || current != (name == "nothing") {
			t.Errorf("after %s: %t, %v", name, current, err)
		}
	}
}
