package lead

import (
	"context"
	"errors"
	"fmt"
	"sync"
	"time"

	"everpage/backup/archive"
	"everpage/backup/store"
	"everpage/cluster"
	"everpage/wal/pg"
)

// stuck is since when the archive's end has not moved although there is WAL behind it.
type stuck struct {
	since time.Time // zero: it moves, or there is nothing to do
	at    pg.LSN
}

// look tells for how long archiving has been stuck for a reason that another node may not have: the store does not answer here, or denies.
func (x *stuck) look(st archive.Status, now time.Time) time.Duration {
	var told *store.Error
	ours := st.Err == nil || errors.As(st.Err, &told) && store.Temporary(st.Err) // no error yet: a request hangs
	switch {
	case !ours || st.Lag() == 0:
		*x = stuck{}
		return 0
	case x.since.IsZero() || x.at != st.End:
		*x = stuck{now, st.End}
	}
	return now.Sub(x.since)
}

// probeTimeout bounds how long nodes are asked whether they reach the store.
const probeTimeout = 5 * time.Second

// transferIfStoreDown transfers the lead to a node that reaches the store, if this one has long failed to. Only the leader
// archives, and the loss of all nodes loses what is not archived.
func (l *leader) transferIfStoreDown(ctx context.Context, s *cluster.State) error {
	st, _ := l.opt.Follower.Archiver.Status()
	limit := l.opt.TakeoverAfter
	if st.Err == nil { // a request hangs, or the WAL is not due yet
		limit += l.opt.ArchiveEvery
	}
	if l.opt.TakeoverAfter <= 0 || l.stuck.look(st, time.Now()) < limit {
		return nil
	}
	l.stuck = stuck{} // whoever is asked now is asked again after as long
	to, err := l.reaches(ctx, s)
	if err != nil {
		return fmt.Errorf("no node that can become the leader can reach the object store; WAL from %s on is not archived: %w", st.End, err)
	}
	l.log.Warn("this node cannot reach the object store; transferring leadership to a node that can archive WAL",
		"archived_up_to", st.End, "error", st.Err, "to", to)
	return l.cluster.TransferLeadership(ctx, to)
}

// reaches finds a node that may lead and can write to the store: of several the one that has read furthest.
func (l *leader) reaches(ctx context.Context, s *cluster.State) (id string, err error) {
	servers, err := l.cluster.Servers()
	if err != nil {
		return "", err
	}
	ctx, cancel := context.WithTimeout(ctx, probeTimeout)
	defer cancel()
	var mu sync.Mutex
	var wg sync.WaitGroup
	var most pg.LSN
	err = errors.New("no other node is available")
	for _, x := range servers {
		node := s.Node(x.ID)
		if alive, _ := l.cluster.Alive(x.ID); !mayLead(s, x) || !alive || node == nil || x.ID == l.cluster.ID() {
			continue
		}
		wg.Go(func() {
			readable, failed := l.opt.Peers.ProbeStore(ctx, l.cluster.PageAddress(x.ID))
			mu.Lock()
			defer mu.Unlock()
			if failed != nil {
				err = errors.Join(err, fmt.Errorf("%s: %w", node.Name, failed))
			} else if id == "" || readable > most {
				id, most = x.ID, readable
			}
		})
	}
	wg.Wait()
	if id != "" {
		return id, nil
	}
	return "", err
}
