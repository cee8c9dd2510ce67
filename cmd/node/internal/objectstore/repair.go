package objectstore

import (
	"context"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"sync/atomic"
	"time"

	"everpage/backup"
	"everpage/backup/store"
	"everpage/cluster/command"
	"everpage/cmd/node/internal/duty"
	"everpage/cmd/node/internal/peer"
	"everpage/wal/disk"
	"everpage/wal/retry"
)

// This file repairs the backup from the nodes. Listings reveal missing objects. A corrupt object shows only when it is
// read, so whoever meets one names it as a suspect, and the node remembers it until it has been replaced. Repairs are
// repeated while damage lasts, but Objects.Damage spares them the downloads.

// These files are in the source's directory.
const (
	suspectsFile = "damaged-objects"    // the name of one suspected object on each line
	proofsFile   = "damage-proofs.json" // of Objects.Damage
)

const (
	repairEvery = 24 * time.Hour
	repairPoll  = 2 * time.Second
)

var repairBackoff = retry.Backoff{Min: 5 * time.Second, Max: time.Hour}

// repairs is the state of a source's repairs on this node.
type repairs struct {
	running    retry.Mutex // held by Repair, and guards suspectsFile. RepairHere must not take it: nodes call each other
	discarding retry.Mutex // guards strandedFile
	requested  atomic.Bool
	hurried    atomic.Bool // the damage has changed, so earlier failures are no reason to wait
}

// SaveSuspects records in a source's directory the objects that the next repair must read.
func SaveSuspects(dir string, names []string) error {
	path := filepath.Join(dir, suspectsFile)
	if len(names) == 0 {
		return os.RemoveAll(path)
	}
	names = slices.Compact(slices.Sorted(slices.Values(names)))
	return disk.Replace(path, []byte(strings.Join(names, "\n")+"\n"))
}

func (o *Objects) suspects() ([]string, error) {
	text, err := os.ReadFile(filepath.Join(o.opt.Data, suspectsFile))
	if errors.Is(err, fs.ErrNotExist) {
		return nil, nil
	}
	return strings.Fields(string(text)), err
}

// withProven returns a new list of some objects and of those with proven damage.
func (o *Objects) withProven(names []string) []string {
	names = slices.Concat(names, o.Damage.Objects())
	slices.Sort(names)
	return slices.Compact(names)
}

// RequestRepair has Repair run soon, and until it succeeds.
func (o *Objects) RequestRepair() { o.repairs.requested.Store(true) }

func (o *Objects) hurryRepair() { o.repairs.hurried.Store(true) }

// ConfirmIntact withdraws the report of a failed repair, after the whole backup has been verified.
func (o *Objects) ConfirmIntact() {
	o.Damage.Forget(o.Damage.Objects())
	o.opt.Duties.Forget(duty.Repair, "")
}

// runRepairs repairs the backup when this node becomes the leader, daily while it leads, and on request.
func (o *Objects) runRepairs(ctx context.Context) error {
	if suspects, _ := o.suspects(); len(suspects)+len(o.Damage.Objects()) > 0 { // Repair reports an unreadable file
		o.RequestRepair()
	}
	var term uint64
	var last time.Time
	failures := 0
	for retry.Sleep(ctx, retry.UntilTick(repairPoll)) == nil {
		if o.cluster.IsLeader() && (o.cluster.Term() != term || time.Since(last) >= repairEvery) {
			term = o.cluster.Term()
			o.RequestRepair()
		}
		if o.repairs.hurried.Swap(false) {
			failures = 0
			o.RequestRepair()
		}
		if !o.repairs.requested.Load() {
			failures = 0
			if o.DiscardStranded(ctx) != nil { // the operator accepts a loss without telling the node
				o.RequestRepair() // which tries again, with a backoff
			}
			continue
		}
		if failures > 0 && time.Since(last) < repairBackoff.After(failures) {
			continue
		}
		if _, err := o.Repair(ctx, nil); err != nil && ctx.Err() == nil {
			o.opt.Log.Warn("could not check or repair the backup", "error", err)
			failures++
		}
		last = time.Now()
	}
	return context.Cause(ctx)
}

// Repair uploads again what is missing in the object store, and what is corrupt among the given and earlier suspects.
// It asks the other nodes for what this one lacks. It returns what this node has repaired, and fails unless a recovery
// would find all that it needs.
func (o *Objects) Repair(ctx context.Context, suspects []string) (done []string, err error) {
	o.repairs.running.Lock() // the suspects must be saved even if ctx is done
	defer o.repairs.running.Unlock()
	o.repairs.requested.Store(false)
	defer func() {
		if err != nil {
			o.RequestRepair()
		}
	}()
	earlier, err := o.suspects()
	if err != nil {
		return nil, err
	}
	suspects = o.withProven(append(earlier, o.Damage.TakeSuspects(suspects)...))
	if err := SaveSuspects(o.opt.Data, suspects); err != nil {
		return nil, err
	}
	if err := o.DiscardStranded(ctx); err != nil {
		return nil, err
	}
	r, err := o.RepairHere(ctx, suspects)
	done = r.Done
	if err == nil && len(suspects)+len(r.Done)+len(r.Left) > 0 && len(peer.Others(o.cluster)) > 0 {
		o.repairOnPeers(ctx, suspects)
		r, err = o.RepairHere(ctx, suspects)
		done = append(done, r.Done...)
	}
	if err == nil {
		err = SaveSuspects(o.opt.Data, r.Damaged)
	}
	if len(r.Left) > 0 {
		left := errors.Join(r.Left...)
		o.opt.Duties.Report(duty.Repair, "", left)
		return done, errors.Join(fmt.Errorf("the backup is damaged: %w", left), err)
	}
	if err == nil {
		o.opt.Duties.Forget(duty.Repair, "")
	}
	return done, err
}

// repairOnPeers has each live node repair what it can. The leader writes the root, so it must have a turn after all
// others: a second pass ensures that, unless this node leads.
func (o *Objects) repairOnPeers(ctx context.Context, suspects []string) {
	nodes := o.cluster.State().Nodes
	if !o.cluster.IsLeader() {
		nodes = slices.Repeat(nodes, 2)
	}
	for _, n := range nodes {
		if alive, _ := o.cluster.Alive(n.ID); !alive || n.ID == o.cluster.ID() {
			continue
		}
		if err := o.Registry.peers.Repair(ctx, o.cluster.PageAddress(n.ID), suspects); err != nil {
			o.opt.Log.Warn("another node could not repair the backup", "of", n.Name, "error", err)
		}
	}
}

// RepairHere is this node's own part of Repair.
func (o *Objects) RepairHere(ctx context.Context, suspects []string) (r backup.Repairs, err error) {
	if len(o.cluster.State().Manifests) == 0 {
		return r, nil
	}
	defer func() {
		for _, text := range r.Done {
			o.opt.Log.Warn("repaired the backup: " + text)
		}
	}()
	if err := o.owns(ctx); err != nil {
		return r, err
	}
	if err := o.cluster.ReadBarrier(ctx); err != nil {
		return r, err
	}
	suspects = o.withProven(suspects) // another node does not know this one's
	if err := o.opt.RepairArchive(ctx, suspects, o.Damage.CheckWhole, &r); err != nil {
		return r, err
	}
	if err := o.repairNamed(ctx, suspects, &r); err != nil {
		return r, err
	}
	pages, err := o.Uploader.Repair(ctx, suspects) // last, because it writes the root
	r.Done = append(r.Done, pages.Done...)
	r.Left = append(r.Left, pages.Left...)
	r.Damaged = append(r.Damaged, pages.Damaged...)
	if err == nil {
		o.Damage.Forget(slices.DeleteFunc(suspects, func(name string) bool { return slices.Contains(r.Damaged, name) }))
	}
	return r, err
}

// repairNamed uploads each branch again from its first damaged layer on.
func (o *Objects) repairNamed(ctx context.Context, suspects []string, r *backup.Repairs) error {
	if err := o.namedUploads.one.LockContext(ctx); err != nil {
		return err
	}
	defer o.namedUploads.one.Unlock()
	for _, b := range o.cluster.State().Named {
		intact, cause := o.intactLayers(ctx, b, suspects)
		if cause == nil {
			continue
		}
		if !store.IsDamage(cause) {
			return cause
		}
		if err := o.extendNamed(ctx, b, intact); err != nil {
			r.Left = append(r.Left, fmt.Errorf("branch %q: %v; could not upload it again: %v", b.Subject(), cause, err))
			r.Damaged = append(r.Damaged, b.Backup[intact].Object)
		} else {
			r.Done = append(r.Done, fmt.Sprintf("branch %q was uploaded again", b.Subject()))
		}
	}
	return nil
}

// intactLayers counts the layers of a branch before the first that fails its check.
func (o *Objects) intactLayers(ctx context.Context, b *command.NamedBranch, suspects []string) (count int, err error) {
	for i, l := range namedRoot(b).Layers {
		if slices.Contains(suspects, l.Object) {
			err = o.Damage.Check(ctx, o.Store, l)
		} else {
			err = store.CheckObject(ctx, o.Store, l.Object, l.Length, nil)
		}
		if err != nil {
			return i, err
		}
	}
	return len(b.Backup), nil
}

// UploadNow uploads what is new of the source and its branches, and repairs their backup.
func (o *Objects) UploadNow(ctx context.Context) error {
	failed := o.uploadNew(ctx) // first, because newer layers make lost WAL unnecessary
	if failed != nil && !store.IsDamage(failed) && !errors.Is(failed, store.ErrTruncated) {
		return failed
	}
	if _, err := o.Repair(ctx, nil); err != nil {
		return errors.Join(failed, err)
	}
	if failed != nil {
		return o.uploadNew(ctx)
	}
	return nil
}
