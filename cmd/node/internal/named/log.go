package named

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"sync"
	"time"

	"everpage/chunk"
	"everpage/cluster/branchquorum"
	"everpage/cmd/node/internal/ackmark"
	"everpage/wal"
	"everpage/wal/disk"
	"everpage/wal/pg"
)

// This file stores an epoch's WAL and exchanges it with peers. The committed LSN never decreases, but is not persisted.
// It may be before or after the end of the local spool, since a quorum need not include this node.
//
// Keeper.mu precedes epochLog.opening, and epochLog.mu is a leaf lock.

// epochLog is this node's copy of an epoch's WAL. An epoch has one writer, so of any two copies one is a prefix of the
// other. What a copy lacks at its start is in the node's page store.
type epochLog struct {
	branch  uint32
	epoch   uint64
	begin   pg.LSN // start of the epoch's WAL: the segment after its base
	options wal.SpoolOptions
	stored  func() pg.LSN // returns the LSN up to which the branch's page versions are durable
	mark    *ackmark.Mark

	opening sync.Mutex // guards spool and closed
	spool   *wal.Spool // nil until it is needed
	closed  bool

	mu        sync.Mutex
	committed pg.LSN        // a quorum is known to have the WAL up to here
	heard     time.Time     // time of the last message from the SQL endpoint
	changed   chan struct{} // closed when committed or the spool's end advances; created by watch
}

// ErrOver means that an epoch accepts no more WAL.
var ErrOver = errors.New("the branch's server was replaced or stopped")

func logName(branch uint32, epoch uint64) string { return fmt.Sprintf("%d-%016x", branch, epoch) }

func parseLogName(name string) (branch uint32, epoch uint64, ok bool) {
	_, err := fmt.Sscanf(name, "%d-%x", &branch, &epoch)
	return branch, epoch, err == nil && name == logName(branch, epoch)
}

// spoolPiece is the number of bytes of a segment that are preallocated at a time.
const spoolPiece = 1 << 20

// log returns the log of an epoch, and creates it if necessary. It does not create one for an epoch that the cluster
// lacks.
func (k *Keeper) log(branch uint32, epoch uint64) (*epochLog, error) {
	k.mu.Lock()
	defer k.mu.Unlock()
	if l := k.logs[epoch]; l != nil && l.branch == branch {
		return l, nil
	} else if l != nil {
		return nil, errors.New("another branch has an epoch of that ID")
	}
	s := k.cluster.State()
	b := s.Named.Number(branch)
	e := b.Epoch(epoch)
	if k.logs == nil {
		return nil, chunk.ErrClosed
	} else if e == nil {
		return nil, ErrOver
	}
	history, err := wal.ParseHistory(b.Timeline, b.History)
	if err != nil {
		return nil, err
	}
	dir := filepath.Join(k.opt.Dir, walDir, logName(branch, epoch))
	if err := os.Mkdir(filepath.Dir(dir), 0o700); err != nil && !errors.Is(err, os.ErrExist) {
		return nil, err
	}
	if err := os.MkdirAll(dir, 0o700); err != nil { // sweep finds a log by its directory
		return nil, err
	}
	mark, err := ackmark.Read(filepath.Join(k.opt.Dir, marksDir, logName(branch, epoch)))
	if err != nil {
		return nil, err
	}
	system := s.SystemOf(branch)
	size := wal.SegmentSize(system.WALSegmentSize)
	k.logs[epoch] = &epochLog{
		branch: branch, epoch: epoch, begin: size.Start(size.Number(e.Base) + 1), mark: mark,
		stored:  func() pg.LSN { p, _ := k.store.Durable(branch); return p.Resume },
		options: wal.SpoolOptions{Dir: dir, SegmentSize: size, Major: system.Major, SystemID: system.SystemIdentifier, History: history, Reserve: spoolPiece},
	}
	return k.logs[epoch], nil
}

// open returns the spool, and where its next bytes must start. A spool that ends before the page store does is replaced
// by an empty one: other nodes may no longer have the WAL in between. A spool that has failed, as it does when a peer
// has sent it damaged WAL, is recovered as after a crash.
func (l *epochLog) open() (spool *wal.Spool, next pg.LSN, err error) {
	l.opening.Lock()
	defer l.opening.Unlock()
	if l.spool != nil && l.spool.Err() != nil {
		_ = l.closeSpool() // what was acknowledged is synced
	}
	stored := l.stored()
	first := l.options.SegmentSize.Floor(max(stored, l.begin))
	for !l.closed {
		if l.spool == nil {
			if l.spool, err = l.recoverSpool(stored); err != nil {
				return nil, 0, err
			}
			if start := l.spool.First(); start > first { // it is usable again once catchUp has bridged the gap
				return nil, 0, errors.Join(fmt.Errorf("%s lacks the WAL from %s to %s", l.options.Dir, first, start), l.closeSpool())
			}
			if err := disk.Sync(filepath.Dir(filepath.Dir(l.options.Dir))); err != nil {
				return nil, 0, errors.Join(err, l.closeSpool())
			}
		}
		if written := l.spool.Written(); written == 0 || written >= first {
			return l.spool, cmp.Or(written, first), nil
		}
		if err := errors.Join(l.closeSpool(), os.RemoveAll(l.options.Dir)); err != nil {
			return nil, 0, err
		}
	}
	return nil, 0, ErrOver
}

// recoverSpool opens the spool. If it is damaged, it keeps the intact prefix, so that the rest can be received again.
func (l *epochLog) recoverSpool(stored pg.LSN) (*wal.Spool, error) {
	o, acknowledged := l.options, l.mark.Get()
	if l.begin < stored && stored < acknowledged { // corruption in ingested WAL must not discard later WAL
		o.From, o.AtLeast = stored, acknowledged
		if spool, err := wal.OpenSpool(o); err == nil {
			return spool, nil
		}
	}
	spool, err := wal.OpenSpool(l.options)
	damage, ok := errors.AsType[*wal.CorruptError](err)
	if !ok || acknowledged == 0 { // without a mark, only the error keeps this node from voting
		return spool, err
	}
	entries, err := os.ReadDir(o.Dir)
	for _, entry := range entries {
		segment, notSegment := wal.ParseSegmentName(entry.Name(), o.SegmentSize)
		if notSegment == nil && segment.Number > o.SegmentSize.Number(damage.LSN) {
			err = errors.Join(err, os.Remove(filepath.Join(o.Dir, entry.Name())))
		}
	}
	if err != nil {
		return nil, err
	}
	return wal.OpenSpool(l.options) // truncates the last segment at the corruption
}

func (l *epochLog) closeSpool() (err error) {
	if l.spool != nil {
		err, l.spool = l.spool.Close(), nil
	}
	return err
}

func (l *epochLog) close() {
	l.opening.Lock()
	defer l.opening.Unlock()
	l.closed = true
	_ = l.closeSpool() // what was acknowledged is synced
}

// sync makes a spool durable, and returns the end of the epoch's last record on this node; 0 if there is none.
func (l *epochLog) sync(spool *wal.Spool) (pg.LSN, error) {
	durable, err := spool.Sync()
	if err != nil {
		return 0, err
	}
	if durable <= spool.First() { // the spool has no complete record
		durable = 0
	}
	if durable = max(durable, l.stored()); durable <= l.begin {
		return 0, nil
	}
	return durable, nil
}

// vote returns the end of the epoch's last record on this node; 0 if there is none. It fails if the node must abstain.
func (l *epochLog) vote() (pg.LSN, error) {
	acknowledged := l.mark.Get() // before the spool's end, since both may be advancing
	spool, _, err := l.open()
	if err != nil {
		return 0, err
	}
	switch durable, err := l.sync(spool); {
	case err != nil || branchquorum.MayVote(durable, acknowledged):
		return durable, err
	case acknowledged == ackmark.Unknown:
		return 0, fmt.Errorf("cannot tell whether the spool is complete: %s is corrupt", l.mark.Path())
	default:
		return 0, fmt.Errorf("the spool in %s is damaged: it ends at %s, but this node has acknowledged WAL up to %s",
			l.options.Dir, max(durable, l.begin), acknowledged)
	}
}

// advance raises the committed LSN and wakes all watchers. advance(0) only wakes them.
func (l *epochLog) advance(committed pg.LSN) {
	l.mu.Lock()
	defer l.mu.Unlock()
	l.committed = max(l.committed, committed)
	if l.changed != nil {
		close(l.changed)
		l.changed = nil
	}
}

// watch returns the committed LSN, and a channel that the next advance closes.
func (l *epochLog) watch() (committed pg.LSN, changed <-chan struct{}) {
	l.mu.Lock()
	defer l.mu.Unlock()
	if l.changed == nil {
		l.changed = make(chan struct{})
	}
	return l.committed, l.changed
}

// heartbeatTimeout is how long the SQL endpoint counts as connected after a message. It sends one every second.
const heartbeatTimeout = 3 * time.Second

func (l *epochLog) connected() bool {
	l.mu.Lock()
	defer l.mu.Unlock()
	return time.Since(l.heard) < heartbeatTimeout
}

// Poll waits at most pollWait, and returns at most pollBytes of WAL.
const (
	pollWait  = 500 * time.Millisecond
	pollBytes = 1 << 20
)

// Poll returns an epoch's durable WAL from an LSN on, and the committed LSN, once either is beyond the caller's.
func (k *Keeper) Poll(ctx context.Context, branch uint32, epoch uint64, from, known pg.LSN) ([]byte, pg.LSN, error) {
	l, err := k.log(branch, epoch)
	if err != nil {
		return nil, 0, err
	}
	spool, _, err := l.open()
	if err != nil {
		return nil, 0, err
	}
	for timeout := time.After(pollWait); ; {
		committed, changed := l.watch()
		if durable := spool.Durable(); durable > from {
			b := make([]byte, min(durable-from, pollBytes))
			n, err := spool.DurableWAL().ReadWAL(b, from)
			return b[:n], committed, err
		}
		if committed > known {
			return nil, committed, nil
		}
		select {
		case <-changed:
		case <-timeout:
			return nil, committed, nil
		case <-ctx.Done():
			return nil, 0, context.Cause(ctx)
		}
	}
}

// pull fetches one batch of WAL from another node, and reports whether there was any.
func (k *Keeper) pull(ctx context.Context, l *epochLog, node string) (got bool, err error) {
	spool, next, err := l.open()
	if err != nil {
		return false, err
	}
	ctx, cancel := context.WithTimeout(ctx, pollWait+peerTimeout)
	defer cancel()
	known := l.committedLSN()
	b, committed, err := k.peers.Poll(ctx, k.cluster.PageAddress(node), l.branch, l.epoch, next, known)
	if err == nil && len(b) > 0 {
		if err = k.checkSpace(); err == nil {
			err = spool.Append(next, b)
		}
	}
	if err == nil {
		_, err = spool.Sync()
	}
	if err != nil {
		return false, err
	}
	l.advance(committed)
	return len(b) > 0, nil
}
