package objectstore

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"slices"
	"time"

	"everpage/backup"
	"everpage/chunk"
	"everpage/cluster"
	"everpage/cluster/command"
	"everpage/cluster/fsm"
	"everpage/cluster/placement"
	"everpage/cmd/node/internal/duty"
	"everpage/wal/pg"
	"everpage/wal/retry"
)

// Named lists the layers of the branches, for the inventories of package backup.
func (a *Registry) Named() (list []backup.NamedRoot) {
	for _, b := range a.cluster.State().Named {
		list = append(list, namedRoot(b))
	}
	return list
}

func namedRoot(b *command.NamedBranch) backup.NamedRoot {
	r := backup.NamedRoot{Branch: b.Number}
	for _, l := range b.Backup {
		r.Layers = append(r.Layers, backup.Layer{Object: l.Object, Length: l.Length, CRC: l.CRC, Delta: true, Lo: l.Lo, Hi: l.Hi})
	}
	return r
}

// describeNamed adds the branches to a root, each as far as its backup goes and without its password.
func describeNamed(s *cluster.State, r *backup.Root) (err error) {
	for _, b := range s.Named {
		record, n := *b, namedRoot(b)
		record.Password, record.Epochs, record.End, record.Released = "", nil, b.BackedUp(), b.BackedUp()
		if record.Opened > record.End {
			record.Opened = 0
		}
		if b.Superseded() {
			r.Format = max(r.Format, backup.SupersededRoot)
		}
		if n.Record, err = json.Marshal(record); err != nil {
			return err
		}
		r.Named = append(r.Named, n)
	}
	return nil
}

// SameNamed reports whether a recovery would find the same branches in two states.
func SameNamed(a, b *cluster.State) bool {
	return slices.EqualFunc(a.Named, b.Named, func(x, y *command.NamedBranch) bool {
		if x == y {
			return true
		}
		sameLineage := x.Number == y.Number && x.Name == y.Name
		sameState := x.Opened == y.Opened && x.Failure == y.Failure && x.Revoked == y.Revoked && x.FailedRefresh == y.FailedRefresh
		return sameLineage && sameState && x.Loss == y.Loss && slices.Equal(x.Backup, y.Backup)
	})
}

// namedUploads backs up the branches, on the leader.
type namedUploads struct {
	one    retry.Mutex          // upload at a time
	behind map[uint32]time.Time // since when a branch has had versions that the object store lacks
	failed map[uint32]time.Time
}

// runNamed uploads a branch when it falls asleep, when a child needs it, and otherwise at least once a minute.
func (o *Objects) runNamed(ctx context.Context) error {
	for {
		s, changed := o.cluster.Watch()
		var later <-chan time.Time
		if len(s.Named) > 0 {
			later = time.After(retry.UntilTick(time.Second))
		}
		_ = o.uploadNamed(ctx, false) // it reports to the duty board
		select {
		case <-ctx.Done():
			return context.Cause(ctx)
		case <-changed:
		case <-later:
		}
	}
}

const (
	namedRetry = 15 * time.Second
	// usualLag is how long an upload may wait for the archive or for ingest before that is reported.
	usualLag = 10 * time.Second
	// ingestWait is how long a requested upload waits for this node to ingest a branch. That may include ending an
	// abandoned epoch.
	ingestWait = 45 * time.Second
)

var errParentBehind = errors.New("the backup of its parent has not reached the fork yet")

// checkParent returns errParentBehind while recovery would leave a branch out, and hurries the WAL archive.
func (o *Objects) checkParent(b *command.NamedBranch) error {
	s := o.cluster.State()
	var end pg.LSN
	switch parent := s.Named.Number(b.Parent); {
	case len(b.Backup) > 0: // checked before its first upload
		return nil
	case parent != nil:
		end = parent.BackedUp()
	case !s.Follow.HasPrimary() || s.Follow.Hole != "" || s.Keeper(s.Main, b.Fork) != b.Parent:
		return nil // the parent is no longer followed, so there is no archiver to wait for
	default:
		end = max(o.opt.Archive.End(b.Parent), o.Registry.Current(b.Parent, placement.Metadata).LSN)
	}
	if backup.ReachesFork(end, b.Fork) {
		return nil
	}
	o.opt.Archive.Hurry()
	return errParentBehind
}

// checkIngested fails if this node lacks commits of a branch, so that an upload would be incomplete.
func (o *Objects) checkIngested(ctx context.Context, b *command.NamedBranch) error {
	if b.Open() == nil && b.End <= b.BackedUp() {
		return nil
	}
	ctx, cancel := context.WithTimeout(ctx, ingestWait)
	defer cancel()
	if _, err := o.opt.Newest(ctx, b.Number); err != nil {
		return fmt.Errorf("the leader does not have its latest commits: %w", err)
	}
	return nil
}

// uploadNamed uploads the branches that are due. With all, those are the ones that have anything new.
func (o *Objects) uploadNamed(ctx context.Context, all bool) error {
	u := &o.namedUploads
	if err := u.one.LockContext(ctx); err != nil {
		return err
	}
	defer u.one.Unlock()
	behind, failed := map[uint32]time.Time{}, map[uint32]time.Time{}
	defer func() { u.behind, u.failed = behind, failed }()
	var errs []error
	// A success stays on the duty board as long as this node uploads the branch, and a failure as long as it applies.
	succeeded, reported := map[string]bool{}, map[string]bool{}
	for _, d := range o.opt.Duties.List() {
		if d.Kind == duty.UploadBranch {
			succeeded[d.Subject] = d.Err == nil
		}
	}
	defer o.opt.Duties.Retain(duty.UploadBranch, func(name string) bool { return reported[name] })
	report := func(b *command.NamedBranch, err error) {
		if o.cluster.State().Named.Number(b.Number) == nil {
			return
		}
		reported[b.Subject()] = true
		o.opt.Duties.Report(duty.UploadBranch, b.Subject(), err)
		if err != nil {
			errs = append(errs, fmt.Errorf("branch %q: %w", b.Subject(), err))
		}
	}
	s := o.cluster.State()
	for _, b := range s.Named {
		if !o.cluster.IsLeader() {
			break
		}
		reported[b.Subject()] = succeeded[b.Subject()]
		if behind[b.Number] = u.behind[b.Number]; behind[b.Number].IsZero() {
			behind[b.Number] = time.Now()
		}
		overdue := all || time.Since(behind[b.Number]) >= usualLag
		if err := o.checkParent(b); err != nil {
			if overdue {
				report(b, err)
			}
			continue
		}
		if all {
			if err := o.checkIngested(ctx, b); err != nil {
				report(b, err)
			}
		}
		p, _ := o.store.Progress(b.Number)
		if p.Readable <= b.BackedUp() {
			if end := max(b.End, b.Released); end <= b.BackedUp() {
				delete(behind, b.Number)
			} else if overdue {
				report(b, fmt.Errorf("it extends to %s, but the leader has it only up to %s", end, p.Readable))
			}
			continue
		}
		due := (b.Open() == nil && p.Readable >= b.End) || time.Since(behind[b.Number]) >= min(o.opt.Every, time.Minute) || awaited(s, b)
		if failed[b.Number] = u.failed[b.Number]; !all && (!due || time.Since(failed[b.Number]) < namedRetry) {
			reported[b.Subject()] = succeeded[b.Subject()] || !failed[b.Number].IsZero()
			continue
		}
		err := o.extendNamed(ctx, b, unmerged(b.Backup))
		report(b, err)
		if err == nil || o.cluster.State().Named.Number(b.Number) == nil {
			delete(behind, b.Number)
			delete(failed, b.Number)
		} else {
			failed[b.Number] = time.Now()
		}
	}
	return errors.Join(errs...)
}

// awaited reports whether a child or a mount needs more of a branch than the object store has.
func awaited(s *cluster.State, b *command.NamedBranch) bool {
	return slices.ContainsFunc(s.Named, func(c *command.NamedBranch) bool { return c.Parent == b.Number && c.Fork > b.BackedUp() }) ||
		slices.ContainsFunc(s.Leases, func(l fsm.Lease) bool { return l.Protected() && l.Branch == b.Number && l.LSN > b.BackedUp() })
}

// unmerged is how many layers stay when the next one is written. Each is larger than all that follow it, so their number,
// and how often a version is uploaded, grow with the logarithm of the size.
func unmerged(layers []command.BranchLayer) int {
	keep, following := len(layers), int64(64<<10) // smaller layers are not worth an object
	for i, l := range slices.Backward(layers) {
		if l.Length <= following {
			keep = i
		}
		following += l.Length
	}
	return keep
}

// extendNamed replaces all but the first layers of a branch by one that reaches its newest version.
func (o *Objects) extendNamed(ctx context.Context, b *command.NamedBranch, keep int) error {
	if err := o.owns(ctx); err != nil {
		return err
	}
	c, after := &command.SetBranchBackup{Branch: b.Number}, b.Fork
	if len(b.Backup) > 0 {
		c.Last = b.Backup[len(b.Backup)-1].Object
	}
	if keep > 0 {
		after = b.Backup[keep-1].Hi
	}
	l, written, err := o.Uploader.UploadLayer(ctx, func(w io.Writer) (chunk.Layer, error) { return chunk.ExportUnsharded(ctx, o.store, b.Number, after, w) })
	if err != nil {
		return err
	}
	if l.Hi < b.BackedUp() {
		return fmt.Errorf("this node has the branch only up to %s, but its backup reaches %s", l.Hi, b.BackedUp())
	}
	c.OldestUS = written.UnixMicro()
	c.Layers = append(slices.Clone(b.Backup[:keep]), command.BranchLayer{Object: l.Object, Length: l.Length, CRC: l.CRC, Lo: l.Lo, Hi: l.Hi})
	_, err = o.cluster.Propose(ctx, c)
	return err
}

// uploadNew uploads what is new of the source and its branches.
func (o *Objects) uploadNew(ctx context.Context) error {
	branches, source := o.uploadNamed(ctx, true), o.Uploader.Now(ctx)
	if errors.Is(branches, errParentBehind) && source == nil { // the source's upload has waited for the archive
		branches, source = o.uploadNamed(ctx, true), o.Uploader.Now(ctx)
	}
	return errors.Join(branches, source)
}
