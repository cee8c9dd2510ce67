package raft

import (
	"testing"
	"time"
)

func TestRepeatedTransfersToAStalledFollower(t *testing.T) {
	// Once the leader has stepped down, chance decides whether the library reads its queue again.
	for range 6 {
		atRest(t, "the leader still accepts entries", func(t *testing.T, c *restingCluster) {
			leader := c.nodes[0]
			c.network.Block(ipOf(0), ipOf(1))
			c.must(leader.Barrier(t.Context()))
			for range 2 {
				if leader.TransferTo(t.Context(), ipOf(1)) == nil {
					t.Fatal("leadership went to a follower that is cut off")
				}
				<-time.After(time.Millisecond)
			}
			c.network.Block(ipOf(0), ipOf(2))
			<-time.After(time.Minute)
			c.network.Heal()
			<-time.After(time.Minute)
			for _, n := range c.nodes[1:] {
				if n.Leads() {
					c.must(n.TransferTo(t.Context(), ipOf(0)))
				}
			}
			<-time.After(time.Second)
			c.must(leader.Barrier(t.Context()))
		})
	}
	atRest(t, "a later transfer succeeds", func(t *testing.T, c *restingCluster) {
		c.network.Block(ipOf(0), ipOf(1))
		c.must(c.nodes[0].Barrier(t.Context()))
		if c.nodes[0].TransferTo(t.Context(), ipOf(1)) == nil {
			t.Fatal("leadership went to a follower that is cut off")
		}
		c.must(c.nodes[0].TransferTo(t.Context(), ipOf(2)))
		c.network.Heal()
		<-time.After(time.Minute)
		c.must(c.nodes[2].Barrier(t.Context()))
	})
}
