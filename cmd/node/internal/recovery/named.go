package recovery

import (
	"context"
	"crypto/rand"
	"encoding/json"
	"errors"
	"fmt"
	"slices"

	"everpage/backup"
	"everpage/cluster"
	"everpage/cluster/command"
	"everpage/cluster/fsm"
	"everpage/cmd/node/internal/named"
	"everpage/cmd/node/internal/objectstore"
	"everpage/wal/pg"
)

// recoverNamed records the branches, with new passwords. The node fetches their versions afterwards. ends is how far
// each branch of the source was recovered. A branch that forked beyond that is left out, since other WAL may follow there.
// The node reports such a branch as a fault.
func (n *source) recoverNamed(ctx context.Context, root *backup.Root, ends map[uint32]pg.LSN) error {
	var records fsm.Named // by number, so a lineage follows those that it inherits from
	for _, r := range root.Named {
		b := &command.NamedBranch{}
		if err := json.Unmarshal(r.Record, b); err != nil {
			return fmt.Errorf("lineage %d in the object store: %w", r.Branch, err)
		}
		if b.Hidden() { // no command would finish the refresh
			continue
		}
		if b.Superseded() {
			b.Loss = command.BranchLoss{} // a restore or a reset has accepted it
		}
		if b.Loss.Cause != "" {
			n.loseCommits(b, "lost commits in an earlier recovery", b.Loss.Cause)
		}
		n.cutAtDamage(b, r.Layers)
		records = append(records, b)
	}
	for _, b := range records {
		c := &command.PutNamedBranch{NamedBranch: *b}
		if !b.Superseded() {
			c.Password = rand.Text()
			rewindRestore(&c.NamedBranch, records, ends)
			if cause := inheritedLoss(b, records); cause != "" && c.Fork != b.Fork {
				n.loseCommits(&c.NamedBranch, fmt.Sprintf("ends at %s instead of %s", c.End, b.End), cause)
			}
		}
		reason := backup.ErrParentBehind
		if backup.ReachesFork(ends[c.Parent], c.Fork) {
			if _, reason = n.Cluster.Propose(ctx, c); reason == nil {
				ends[c.Number] = c.End
				continue
			} else if _, refused := errors.AsType[*cluster.RejectedError](reason); !refused {
				return reason
			}
		}
		if b.Superseded() {
			continue
		}
		n.Log.Warn("could not recover a branch", "name", c.Name, "fork", c.Fork, "reason", reason)
		if err := named.RecordUnrecovered(n.Dir, c.Name, reason); err != nil {
			return err
		}
	}
	recovered := n.Cluster.State().Named
	if i := slices.IndexFunc(recovered, (*command.NamedBranch).Superseded); i >= 0 { // its descendants may be left out
		if _, err := n.Cluster.Propose(ctx, &command.DropNamedBranch{Branch: recovered[i].Number}); err != nil {
			return err
		}
	}
	if count := len(slices.DeleteFunc(slices.Clone(recovered), (*command.NamedBranch).Superseded)); count > 0 {
		n.Log.Warn(`the recovered branches have new passwords; "everpage branch url" prints them`, "branches", count)
	}
	return nil
}

// loseCommits records a loss, and closes its branch to clients until somebody accepts that.
func (n *source) loseCommits(b *command.NamedBranch, effect, cause string) {
	b.Loss = command.BranchLoss{Cause: cause, Node: n.Cluster.ID()}
	n.lose(objectstore.Loss{Branch: b.Number, Text: fmt.Sprintf("branch %q %s: %s", b.Subject(), effect, cause)})
}

// inheritedLoss returns why the nearest damaged ancestor of a lineage was cut short, or "".
func inheritedLoss(b *command.NamedBranch, records fsm.Named) string {
	for a := range records.Ancestry(records.Number(b.Parent)) {
		if a.Loss.Cause != "" {
			return a.Loss.Cause
		}
	}
	return ""
}

// cutAtDamage ends a branch before the first of its layers that is missing or corrupt.
func (n *source) cutAtDamage(b *command.NamedBranch, layers []backup.Layer) {
	for i, l := range layers {
		err := n.checked[l]
		if err == nil {
			continue
		}
		b.Backup = b.Backup[:i]
		n.loseCommits(b, fmt.Sprintf("ends at %s instead of %s", b.BackedUp(), b.End), err.Error())
		b.End = b.BackedUp()
		b.Released = b.End
		if b.Opened > b.End { // it must be initialized again
			b.Opened = 0
		}
		break
	}
}

// rewindRestore moves a branch that was restored to a state beyond its backup to the last earlier state that is backed
// up.
func rewindRestore(b *command.NamedBranch, records fsm.Named, ends map[uint32]pg.LSN) {
	for b.RestoredUS != 0 && !backup.ReachesFork(ends[b.Parent], b.Fork) {
		switch parent := records.Number(b.Parent); {
		case parent == nil:
			return
		case ends[parent.Number] > parent.Fork && parent.Opened != 0:
			b.Fork = ends[parent.Number]
		case parent.RestoredUS == 0: // it must be initialized again
			b.Parent, b.Fork, b.RestoredUS, b.Opened = parent.Parent, parent.Fork, 0, 0
		default:
			b.Parent, b.Fork = parent.Parent, parent.Fork
		}
		b.End, b.Released, b.Backup = b.Fork, b.Fork, nil
	}
}
