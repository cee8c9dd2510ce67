package named

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"maps"
	"os"
	"path/filepath"
	"time"

	"everpage/cluster"
	"everpage/cluster/command"
	"everpage/cmd/node/internal/duty"
	"everpage/wal/disk"
	"everpage/wal/pg"
)

// This file tracks the failures of each branch and publishes them on the duty board. A fault stands until its activity
// succeeds or it becomes obsolete. Keeper.mu guards the faults, and is released before the board is updated.

// activity is a part of the work on a branch that fails and recovers independently of the others.
type activity int

const (
	updating  activity = iota // copying and ingesting
	accepting                 // receiving WAL from the SQL endpoint
	ending                    // ending an epoch, on the leader
	starting                  // starting the server, at a SQL endpoint
)

type faultKey struct {
	branch uint32
	activity
}

// fault is the failure of an activity's last attempt.
type fault struct {
	err   error
	epoch uint64    // for accepting and ending
	end   pg.LSN    // for starting: the end of the branch after the attempt
	since time.Time // the first of the consecutive failures
}

// retryTime is how long an activity may fail before that is reported. First attempts often fail, for example when a
// peer has not applied the latest state yet.
const retryTime = 2 * time.Second

// record stores the outcome of an attempt. A fault without an error clears the previous one.
func (k *Keeper) record(branch uint32, a activity, f fault) {
	k.mu.Lock()
	defer k.mu.Unlock()
	if f.err == nil {
		delete(k.faults, faultKey{branch, a})
	} else if !errors.Is(f.err, context.Canceled) {
		f.since = cmp.Or(k.faults[faultKey{branch, a}].since, time.Now())
		k.faults[faultKey{branch, a}] = f
	}
}

// failure returns the error of an activity's last attempt.
func (k *Keeper) failure(branch uint32, a activity) error {
	k.mu.Lock()
	defer k.mu.Unlock()
	return k.faults[faultKey{branch, a}].err
}

// StartFailed records that a SQL endpoint could not start the server of a branch. The failure stands until a server has
// written WAL, which each one does when it starts.
func (k *Keeper) StartFailed(branch uint32, reason string) {
	if b := k.cluster.State().Named.Number(branch); b != nil {
		k.record(branch, starting, fault{err: errors.New(reason), end: b.End})
	}
}

// obsolete reports whether a fault has ceased to apply without another attempt on this node. b may be nil.
func (k *Keeper) obsolete(b *command.NamedBranch, a activity, f fault) bool {
	if b == nil {
		return true
	}
	ended := b.Open() == nil || b.Open().ID != f.epoch
	switch a {
	case accepting:
		if errors.Is(f.err, errNoSpace) { // it also applies to the next epoch
			return k.checkSpace() == nil
		}
		return ended
	case ending:
		return ended || !k.cluster.IsLeader()
	case starting:
		p, _ := k.store.Progress(b.Number)
		return max(b.End, p.Resume) > f.end
	}
	return false
}

// publish brings the duty board up to date. A sleeping branch without a fault has no entry there.
func (k *Keeper) publish(context.Context, *cluster.State) (again bool) {
	k.mu.Lock()
	s := k.cluster.State() // at least as new as the states in which the faults occurred
	maps.DeleteFunc(k.faults, func(key faultKey, f fault) bool {
		return k.obsolete(s.Named.Number(key.branch), key.activity, f)
	})
	faults := maps.Clone(k.faults)
	k.mu.Unlock()
	maps.DeleteFunc(faults, func(_ faultKey, f fault) bool { return time.Since(f.since) < retryTime })

	work, starts := map[string]error{}, k.unrecovered(s)
	for _, b := range s.Named {
		of := func(a activity) error { return faults[faultKey{b.Number, a}].err }
		if err := cmp.Or(of(updating), of(accepting), of(ending)); err != nil || len(b.Epochs) > 0 {
			work[b.Subject()] = err
		}
		if err := of(starting); err != nil && !b.Superseded() {
			starts[b.Subject()] = err
		}
	}
	for kind, outcomes := range map[duty.Kind]map[string]error{duty.Branch: work, duty.StartBranch: starts} {
		k.opt.Duties.Retain(kind, func(name string) bool { _, ok := outcomes[name]; return ok })
		for name, err := range outcomes {
			k.opt.Duties.Report(kind, name, err)
		}
	}
	return len(s.Named)+len(starts) > 0
}

// RecordUnrecovered notes in a source's directory that recovery has left out a branch. The source's Keeper reports that
// until the branch is created again or the note is deleted.
func RecordUnrecovered(dir, name string, reason error) error {
	if err := command.CheckBranchName(name); err != nil {
		return err
	}
	return disk.Create(filepath.Join(dir, unrecoveredDir, name), []byte(reason.Error()))
}

// unrecovered returns the notes of RecordUnrecovered by name, and deletes those of branches that exist.
func (k *Keeper) unrecovered(s *cluster.State) map[string]error {
	notes := map[string]error{}
	entries, _ := os.ReadDir(filepath.Join(k.opt.Dir, unrecoveredDir)) // it rarely exists
	for _, entry := range entries {
		if command.CheckBranchName(entry.Name()) != nil { // a crash has left a temporary file
			continue
		}
		path := filepath.Join(k.opt.Dir, unrecoveredDir, entry.Name())
		if s.Named.Name(entry.Name()) != nil {
			_ = os.Remove(path) // the next call retries
			continue
		}
		reason, _ := os.ReadFile(path) // the name alone is worth reporting
		notes[entry.Name()] = duty.WithRemedy(fmt.Errorf("the branch could not be recovered: %s", reason),
			"create the branch again, or delete "+path+" on the node to dismiss this")
	}
	return notes
}

// Behind explains why an LSN of a branch is not readable yet.
func (k *Keeper) Behind(branch uint32) string {
	p, _ := k.store.Progress(branch)
	if err := k.failure(branch, updating); err != nil {
		return fmt.Sprintf("this node has the branch only up to %s: %v", p.Readable, err)
	}
	return fmt.Sprintf("this node has the branch up to %s", p.Readable)
}
