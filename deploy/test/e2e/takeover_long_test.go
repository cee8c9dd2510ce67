//go:build long

package e2e

import (
	"flag"
	"fmt"
	"os"
	"testing"
	"time"

	"everpage/deploy/test/internal/ledger"
)

var takeOvers = flag.Int("take-overs", 20, "how many times TestTakeOversUnderLoad moves the primary")

// The primary moves between two hosts. Each old one keeps running, with its clients, until its successor has committed. Of
// four take-overs, the first has ANY 1 and the others ANY 2. The second and the fourth begin just after a node has died.
func TestTakeOversUnderLoad(t *testing.T) {
	nodes := newCluster(t, 3, "--dead-after", "10m", "--store", "file://"+t.TempDir())
	s := newSuccession(t, "ANY 2 (node1, node2, node3)", nodes...)
	s.primary.MustSQL(t, "postgres", ledger.CreateTable)
	var commits ledger.Ledger
	for round := range *takeOvers {
		standbys := "ANY 2 (node1, node2, node3)"
		if round%4 == 0 {
			standbys = "ANY 1 (node1, node2, node3)"
		}
		setSynchronous(t, s.primary, standbys)
		waitValue(t, s.primary, "select count(*) from pg_stat_replication where sync_state = 'quorum' and state = 'streaming'", "3")
		clients := ledger.NewClients(t.Context())
		t.Cleanup(clients.Stop)
		for range 3 {
			clients.Go(ledger.Dial(s.primary.ConnString("postgres")), 0, commits.Record(ledger.Insert))
		}
		awaitCommits(t, &commits, 300)
		s.node = nodes[round%3]
		victim, dies := nodes[(round+1)%3], round%2 == 1
		if dies {
			victim.Kill9()
		}

		name, began := fmt.Sprint("primary", round), time.Now()
		text := s.node.Must(t, s.takeOver(name, "--mount")...)
		mounted := time.Since(began)
		next := s.start(name, s.spare)
		commitSynchronously(t, next)
		t.Logf("take-over %d, %.5s, dead node %v: mounted after %.1f s, first commit after %.1f s, %d commits so far",
			round+1, standbys, dies, mounted.Seconds(), time.Since(began).Seconds(), commits.Len())
		want(t, next.URI("postgres"), "show synchronous_standby_names", standbys)
		if dies { // it returns without knowing of the fence
			wantText(t, text, "did not confirm the fence", standbys)
			noError(t, victim.StartAgain(t.Context()))
		}
		waitValue(t, next, "select count(*) from pg_stat_replication where sync_state = 'quorum'", "3")
		waitValue(t, s.primary, waitingCommits, "3")

		noError(t, s.primary.Close()) // before its clients, since a canceled wait looks like a commit
		clients.Stop()
		wantCommits(t, next, commits.Commits())
		if round > 0 {
			s.unmount(fmt.Sprint("primary", round-1))
			noError(t, os.RemoveAll(s.primary.DataDir()))
			noError(t, os.RemoveAll(s.primary.DataDir()+".everpage"))
		}
		s.primary, s.spare = next, s.primary.Port()
	}
	compareStopped(t, s.node, s.primary)
}
