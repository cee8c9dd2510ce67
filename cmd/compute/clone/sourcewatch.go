package clone

import (
	"context"
	"errors"
	"reflect"
	"slices"
	"sync"
	"time"

	"everpage/pageapi"
	"everpage/wal/retry"
)

// sourceWatch polls the cluster for one keeper: it keeps source.json current, and knows whether the pages are still there.
type sourceWatch struct {
	found chan struct{} // receives when the pages were found again, or in another cluster; the lease may be missing there
	stop  func()        // nil while nothing is polled

	mu       sync.Mutex
	polled   chan struct{} // closed after the first poll
	waitEnds time.Time     // for it
	err      error         // of the last poll
	leaseErr error         // of the last renewal
}

// firstPollWait bounds how long a listing waits for the first poll of a supervisor that has just started.
const firstPollWait = time.Second

// start starts polling, if the clone needs the cluster.
func (w *sourceWatch) start(ctx context.Context, k *keeper) {
	c := k.clone
	if c.Lease.ID == 0 && (c.MountID == "" || c.Kind() == KindWriter) {
		return
	}
	w.firstPoll()
	ctx, cancel := context.WithCancel(ctx)
	done := make(chan struct{})
	w.found = make(chan struct{}, 1)
	w.stop = func() {
		cancel()
		<-done
	}
	k.watched.Go(func() {
		defer close(done)
		defer w.report(nil)
		p := poller{dir: k.home.dir(c.Name), source: c.firstSource()}
		defer p.close()
		if time.Since(c.Created) < sourcePoll { // its maker has just done the same
			w.report(nil)
			_ = retry.Sleep(ctx, sourcePoll)
		}
		for ; ctx.Err() == nil && !c.complete(k.home); _ = retry.Sleep(ctx, sourcePoll) {
			moved, err := p.poll(ctx)
			if ctx.Err() != nil {
				return
			}
			before := w.report(err)
			if err != nil && (before == nil || isLost(err) != isLost(before)) {
				k.log.Warn("the mount's pages cannot be read", "lost", isLost(err), "error", err)
			}
			if err == nil && (before != nil || moved) {
				select {
				case w.found <- struct{}{}:
				default:
				}
			}
		}
	})
}

// end stops polling, and returns when source.json is not written any more.
func (w *sourceWatch) end() {
	if w.stop != nil {
		w.stop()
	}
}

func (w *sourceWatch) firstPoll() chan struct{} {
	w.mu.Lock()
	defer w.mu.Unlock()
	if w.polled == nil {
		w.polled, w.waitEnds = make(chan struct{}), time.Now().Add(firstPollWait)
	}
	return w.polled
}

// report records the outcome of a poll, and returns that of the one before.
func (w *sourceWatch) report(err error) (before error) {
	polled := w.firstPoll()
	w.mu.Lock()
	defer w.mu.Unlock()
	select {
	case <-polled:
	default:
		close(polled)
	}
	before, w.err = w.err, err
	return before
}

func (w *sourceWatch) renewed(err error) {
	w.mu.Lock()
	defer w.mu.Unlock()
	w.leaseErr = err
}

// errs are the outcomes of the last poll and of the last renewal.
func (w *sourceWatch) errs() (pages, lease error) {
	w.mu.Lock()
	defer w.mu.Unlock()
	return w.err, w.leaseErr
}

// awaitFirstPoll returns when errs tells something, or firstPollWait after a keeper's start.
func (w *sourceWatch) awaitFirstPoll() {
	polled := w.firstPoll()
	select {
	case <-polled:
	case <-time.After(time.Until(w.waitEnds)):
	}
}

func isLost(err error) bool {
	_, lost := errors.AsType[*pageapi.LostError](err)
	return lost
}

// poller keeps one client across polls.
type poller struct {
	dir    string
	source Source
	client *pageapi.Client
}

func (p *poller) close() {
	if p.client != nil {
		_ = p.client.Close() // nothing is under way
		p.client = nil
	}
}

// poll confirms the source and writes what has changed. moved tells that the source is another cluster than before.
func (p *poller) poll(ctx context.Context) (moved bool, err error) {
	stored, err := p.source.reload(p.dir)
	if err != nil {
		return false, err
	}
	before := p.source
	// Redirect has written it.
	if !stored.sameCluster(before) {
		p.close()
	}
	p.source = stored
	if p.client == nil {
		if p.client, err = stored.connect(); err != nil {
			return false, err
		}
	}
	ctx, cancel := context.WithTimeout(ctx, leaseWait)
	defer cancel()
	now, err := stored.confirm(ctx, p.client)
	again, _ := stored.reload(p.dir)
	if isLost(err) && again.position() != stored.position() { // the mount has moved on, and released that position
		return false, nil
	}
	if !reflect.DeepEqual(now, stored) && reflect.DeepEqual(again, stored) {
		if err := errors.Join(now.write(p.dir), p.client.SetServers(now.Servers())); err != nil {
			return false, err
		}
		p.source = now
	}
	if before.Fingerprint == nil {
		before = stored
	}
	return before.Fingerprint != nil && before.Fingerprint.Cluster != now.Fingerprint.Cluster, err
}

// sameCluster reports whether one client can serve both sources. The base of a mount may move between any two polls.
func (s Source) sameCluster(other Source) bool {
	if s.Fingerprint == nil || other.Fingerprint == nil {
		return false
	}
	return s.Fingerprint.Cluster == other.Fingerprint.Cluster && s.Access == other.Access && slices.Equal(s.Servers(), other.Servers())
}
