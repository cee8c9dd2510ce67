package follow

import (
	"context"
	"testing"
	"testing/synctest"
	"time"
)

func TestPacerBatchesOnlyALastingLoad(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		demanded := make(chan struct{})
		p := newPacer(longBatch, func() <-chan struct{} { return demanded })
		// receive takes commits at an interval for a minute, and counts the syncs and the delayed ones.
		receive := func(every time.Duration) (syncs, delayed int) {
			for end := time.Now().Add(time.Minute); time.Now().Before(end); syncs++ {
				time.Sleep(every)
				if !p.Allow() {
					delayed++
					p.Wait(t.Context())
				}
			}
			return syncs, delayed
		}
		if _, delayed := receive(time.Second); delayed != 0 {
			t.Errorf("%d occasional commits were delayed", delayed)
		}
		if syncs, _ := receive(time.Millisecond); syncs > 620 {
			t.Errorf("60,000 commits took %d syncs", syncs)
		}
		if _, delayed := receive(time.Second); delayed != 0 {
			t.Errorf("%d occasional commits were delayed after the load", delayed)
		}
		began := time.Now()
		time.AfterFunc(time.Millisecond, func() { close(demanded) })
		p.Wait(t.Context())
		if waited := time.Since(began); waited != time.Millisecond {
			t.Errorf("the pause ended %s after a read began to wait", waited-time.Millisecond)
		}
		if _, delayed := receive(10 * time.Millisecond); delayed != 0 {
			t.Errorf("%d commits were delayed while reads were waiting", delayed)
		}
	})
}

func TestOnlyAWaitingReadDemandsWAL(t *testing.T) {
	t.Parallel()
	r := follow(t)
	const other = branch + 1
	demanded := r.store.Demanded(other)
	r.reads(branch, r.grow(r.wal, 1000))
	select {
	case <-demanded:
		t.Fatal("a lineage that nobody reads is in demand")
	default:
	}
	ctx, cancel := context.WithCancel(t.Context())
	go func() {
		<-demanded
		cancel()
	}()
	if err := r.store.Wait(ctx, other, 1); err == nil {
		t.Error("the lineage does not exist, but is readable")
	}
}
