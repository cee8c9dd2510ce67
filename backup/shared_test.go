package backup

import (
	"context"
	"errors"
	"testing"
)

func TestLargeMergesTakeTurns(t *testing.T) {
	sh := NewShared(nil)
	mustNotWait := func(context.Context) error { return errors.New("the merge has to wait") }
	for range maxMerges {
		if err := sh.beginMerge(t.Context(), mustNotWait); err != nil {
			t.Fatal(err)
		}
	}
	ctx, cancel := context.WithCancel(t.Context())
	if err := sh.beginMerge(ctx, func(context.Context) error { cancel(); return nil }); !errors.Is(err, context.Canceled) {
		t.Fatalf("one merge too many: got %v, want it to wait until it is canceled", err)
	}
	sh.endMerge()
	if err := sh.beginMerge(t.Context(), mustNotWait); err != nil {
		t.Fatal(err)
	}
}
