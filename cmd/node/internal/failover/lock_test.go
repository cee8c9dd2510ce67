package failover

import (
	"testing"
	"time"

	"everpage/cluster"
	"everpage/cluster/command"
)

func TestLockExpiresOnlyAfterAWholePeriodOfListening(t *testing.T) {
	s := &cluster.State{}
	s.Primary.Lock = command.Lock{Tenure: "1", Period: time.Second, Renewed: 7}
	var w lockWatch
	epoch := lockEpoch{renewed: 7, raftTerm: 1}
	listen := func(ticks int) {
		for range ticks {
			w.observe(epoch, true, lockTick)
		}
	}
	want := func(when string, expired uint64) {
		t.Helper()
		if got := w.expired(s); got != expired {
			t.Errorf("%s: got %d, want %d", when, got, expired)
		}
	}
	listen(1)
	w.observe(epoch, true, time.Hour)
	want("after a pause of the node", 0)
	listen(5)
	want("after a period", 7)

	epoch.raftTerm++
	listen(10)
	want("under a new leader", 0)
	w.observe(epoch, false, lockTick)
	listen(9)
	want("after a time without a leader", 0)
	listen(1)
	want("a period later", 7)

	s.Primary.Lock.Renewed = 8
	want("after a renewal", 0)
}
