package follow

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"sync"
	"sync/atomic"
	"time"

	"golang.org/x/sync/errgroup"

	"everpage/cluster"
	"everpage/cluster/branchquorum"
	"everpage/cmd/internal/threads"
	"everpage/cmd/node/internal/ackmark"
	"everpage/cmd/node/internal/duty"
	"everpage/pageapi/walproto"
	"everpage/wal/pg"
	"everpage/wal/retry"
)

// This file accepts the WAL that the mount of "everpage primary" sends. It takes the place of the receiver inside a feed, so
// the fence covers it: only WAL in that feed's spool is acknowledged, and the spool is closed before the next feed begins.

const (
	marksDir = "acknowledged" // has the ackmark.Mark of the followed directory
	// feedWait bounds how long a connection waits for its feed. It is less than the sender's patience.
	feedWait = 3 * time.Second
)

// acceptor is the part of a feed that serves the connections of one directory.
type acceptor struct {
	mark    *ackmark.Mark
	ended   <-chan struct{} // with the feed
	current atomic.Pointer[senderConn]
	failure atomic.Pointer[error] // of the last attempt to store WAL; nil if that has succeeded
	changed chan struct{}         // current or failure
}

// openAcceptor deletes the marks of earlier directories. A node that lacks their WAL up to the fork never gets here.
func openAcceptor(ctx context.Context, data, directory string) (*acceptor, error) {
	dir := filepath.Join(data, marksDir)
	earlier, _ := os.ReadDir(dir) // it may not exist yet
	for _, entry := range earlier {
		if entry.Name() != directory {
			_ = os.Remove(filepath.Join(dir, entry.Name())) // the next feed tries again
		}
	}
	mark, err := ackmark.Read(filepath.Join(dir, directory))
	return &acceptor{mark: mark, ended: ctx.Done(), changed: make(chan struct{}, 1)}, err
}

func (a *acceptor) notify() {
	select {
	case a.changed <- struct{}{}:
	default:
	}
}

// progress returns what the sender has last reported, or nil while it is not connected. a may be nil.
func (a *acceptor) progress() *walproto.Progress {
	if a == nil {
		return nil
	}
	if c := a.current.Load(); c != nil {
		return c.progress.Load()
	}
	return nil
}

// senderConn is one connection of the sender.
type senderConn struct {
	*walproto.Conn
	feed     *feed
	progress atomic.Pointer[walproto.Progress]
	closed   chan struct{}

	lastQuestion atomic.Uint64
	questions    sync.Map // the channel for the answer, by ID
}

// AcceptWAL serves a connection of the followed directory, until that fails or the node is fenced. check fails once the
// sender's certificate is no longer valid.
func (f *Follower) AcceptWAL(ctx context.Context, conn *walproto.Conn, directory string, check func() error) error {
	waiting, cancel := context.WithTimeout(ctx, feedWait)
	defer cancel()
	w, err := f.awaitFeed(waiting, func(st target) bool { return st.Sender == directory && st.TakeOver == "" && st.Until == 0 })
	if err != nil {
		return err
	}
	c := &senderConn{Conn: conn, feed: w, closed: make(chan struct{})}
	defer close(c.closed)
	defer w.acceptor.notify()
	defer w.acceptor.current.CompareAndSwap(c, nil)
	g, ctx := errgroup.WithContext(ctx)
	g.Go(func() error { return c.Watch(ctx) })
	g.Go(c.receive)
	g.Go(func() error { return f.sendStandings(ctx, c, check) })
	return g.Wait()
}

func (c *senderConn) receive() error {
	for {
		frame, err := c.Receive()
		if err != nil {
			return err
		}
		switch m := frame.Message; {
		case frame.Kind == walproto.KindWAL, frame.Kind == walproto.KindBatchEnd:
			err = c.store(frame)
		case m.Progress != nil:
			c.progress.Store(m.Progress)
			if c.feed.acceptor.current.Swap(c) != c {
				c.feed.acceptor.notify()
			}
		case m.Answer != nil:
			if answer, isAsked := c.questions.LoadAndDelete(m.Answer.ID); isAsked {
				answer.(chan *walproto.Answer) <- m.Answer
			}
		}
		if err != nil {
			return err
		}
	}
}

// store appends a frame, and acknowledges the end of a batch.
func (c *senderConn) store(frame walproto.Frame) error {
	threads.NoteRequest()
	w := c.feed
	if err := w.Append(frame.LSN, frame.WAL); err != nil {
		return w.acceptor.record(err)
	}
	if frame.Kind != walproto.KindBatchEnd {
		return nil
	}
	durable, err := w.spool.Sync()
	if err == nil {
		err = w.acceptor.mark.Note(durable)
	}
	if w.acceptor.record(err) != nil {
		return err
	}
	return c.SendFrame(walproto.KindAck, durable, nil)
}

// record notes the outcome of storing WAL, and returns it.
func (a *acceptor) record(err error) error {
	switch {
	case err != nil:
		a.failure.Store(new(err))
		a.notify()
	case a.failure.Load() != nil:
		a.failure.Store(nil)
		a.notify()
	}
	return err
}

var errFeedEnded = errors.New("the node has stopped following the directory")

// sendStandings tells the sender the quorum at once, after each change, and with each heartbeat.
func (f *Follower) sendStandings(ctx context.Context, c *senderConn, check func() error) error {
	var last *walproto.Standing
	for isDue := true; ; {
		s, changed := f.cluster.Watch()
		if s.Follow.Sender != c.feed.st.Sender {
			return errFeedEnded
		}
		if isDue || s.Primary.QuorumEpoch != last.Epoch {
			last = f.standing(s, c.feed)
			if err := errors.Join(check(), c.Send(walproto.Message{Standing: last})); err != nil {
				return err
			}
		}
		select {
		case <-ctx.Done():
			return context.Cause(ctx)
		case <-c.feed.acceptor.ended:
			return errFeedEnded
		case <-changed:
			isDue = false
		case <-time.After(retry.UntilTick(walproto.Heartbeat)):
			isDue = true
		}
	}
}

func (f *Follower) standing(s *cluster.State, w *feed) *walproto.Standing {
	st := &walproto.Standing{Cluster: s.ID, Epoch: s.Primary.QuorumEpoch, Node: f.cluster.ID(), From: w.first}
	for _, m := range s.Primary.Quorum {
		st.Members = append(st.Members, m.ID)
	}
	for _, n := range s.Nodes {
		st.Hosts = append(st.Hosts, walproto.Host{ID: n.ID, Address: f.cluster.PageAddress(n.ID)})
	}
	durable := w.spool.Durable()
	if durable != 0 {
		last := durable - 1
		st.From = max(w.spool.First(), last-last%pg.BlockSize)
	}
	if archive, ok := f.Archiver.StatusOf(w.st.Branch); ok && f.cluster.IsLeader() && archive.End != 0 {
		st.Archived = holdPosition(w.spool.DurableWAL(), w.spool.SegmentSize(), durable, archive.End)
	}
	return st
}

var errNoSender = errors.New(`the mount of "everpage primary" is not connected`)

// reportSender keeps the status current on a member of the quorum, until ctx ends.
func (f *feed) reportSender(ctx context.Context) error {
	for {
		switch failure := f.acceptor.failure.Load(); {
		case failure != nil:
			f.status.setFailed(stateWaiting, "could not store the primary's WAL: "+(*failure).Error(), *failure)
		case f.acceptor.progress() == nil:
			f.status.setFailed(stateWaiting, errNoSender.Error(), errNoSender)
		default:
			f.status.set(StateStreaming, "")
			f.config.Trigger()
		}
		select {
		case <-ctx.Done():
			return context.Cause(ctx)
		case <-f.acceptor.changed:
		}
	}
}

// maintainMark syncs the mark every second, since a second sync for each commit would double its time. So only a power loss
// that also damages that last second of the spool goes unnoticed. It also reports lost WAL, and a spool that has failed.
func (f *feed) maintainMark(ctx context.Context) error {
	const subject = "keep the acknowledged WAL"
	defer f.opt.Duties.Forget(duty.Maintain, subject)
	for retry.Sleep(ctx, retry.UntilTick(time.Second)) == nil {
		if err := errors.Join(f.acceptor.mark.Sync(), f.spool.Err()); err != nil {
			return err
		}
		f.opt.Duties.Report(duty.Maintain, subject, f.checkComplete())
	}
	return errors.Join(context.Cause(ctx), f.acceptor.mark.Sync())
}

// checkComplete fails if the node lacks WAL that it may have acknowledged to a sender.
func (f *feed) checkComplete() error {
	if f.acceptor == nil {
		return nil
	}
	acknowledged := f.acceptor.mark.Get() // before the end, since both may be advancing
	end := f.end()
	switch {
	case branchquorum.MayVote(end, acknowledged):
		return nil
	case acknowledged == ackmark.Unknown:
		return duty.WithRemedy(fmt.Errorf("this node abstains from take-overs, because %s is corrupt", f.acceptor.mark.Path()),
			`while the primary runs, wait until "everpage status" shows no lag; then delete that file, and restart the node`)
	}
	return duty.WithRemedy(fmt.Errorf("this node abstains from take-overs, because it has acknowledged WAL up to %s, but has it only up to %s", acknowledged, end),
		"start the primary or the other nodes, from which it gets that WAL again; check its disk")
}

// SenderProgress returns what the followed directory has last reported, or nil while it is not connected.
func (f *Follower) SenderProgress() (directory string, _ *walproto.Progress) {
	if w := f.feeding.Load(); w != nil {
		return w.st.Sender, w.acceptor.progress()
	}
	return "", nil
}

// AskSender is an inquiry.Remote for the followed directory. It waits for a connection until ctx ends.
func (f *Follower) AskSender(ctx context.Context, body json.RawMessage) (json.RawMessage, error) {
	c := f.senderConn()
	for ; c == nil; c = f.senderConn() {
		if retry.Sleep(ctx, 10*time.Millisecond) != nil {
			return nil, errNoSender
		}
	}
	id, answer := c.lastQuestion.Add(1), make(chan *walproto.Answer, 1)
	c.questions.Store(id, answer)
	defer c.questions.Delete(id)
	if err := c.Send(walproto.Message{Question: &walproto.Question{ID: id, Body: body}}); err != nil {
		return nil, err
	}
	select {
	case <-ctx.Done():
		return nil, context.Cause(ctx)
	case <-c.closed:
		return nil, errNoSender
	case a := <-answer:
		if a.Error != "" {
			return nil, errors.New(a.Error)
		}
		return a.Body, nil
	}
}

func (f *Follower) senderConn() *senderConn {
	if w := f.feeding.Load(); w != nil && w.acceptor != nil {
		return w.acceptor.current.Load()
	}
	return nil
}
