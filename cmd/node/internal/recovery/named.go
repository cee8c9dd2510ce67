package recovery

import (
	"context"
	"crypto/rand"
	"encoding/json"
	"errors"
	"fmt"

	"everpage/backup"
	"everpage/cluster"
	"everpage/cluster/command"
	"everpage/cmd/node/internal/named"
	"everpage/cmd/node/internal/objectstore"
	"everpage/wal/pg"
)

var errParentBehind = errors.New("the backup of its parent ends before the fork")

// recoverNamed records the branches, with new passwords. The node fetches their versions afterwards. ends is how far
// each branch of the source was recovered. A branch that forked beyond that is left out, since other WAL may follow there.
// The node reports such a branch as a fault.
func (n *source) recoverNamed(ctx context.Context, root *backup.Root, ends map[uint32]pg.LSN) error {
	children := map[string][]*command.PutNamedBranch{} // by name, since a parent may have a higher number than its child
	for _, r := range root.Named {
		c := &command.PutNamedBranch{}
		if err := json.Unmarshal(r.Record, &c.NamedBranch); err != nil {
			return fmt.Errorf("lineage %d in the object store: %w", r.Branch, err)
		}
		children[c.From] = append(children[c.From], c)
	}
	for queue := children[""]; len(queue) > 0; {
		c := queue[0]
		queue = append(queue[1:], children[c.Name]...)
		reason := errParentBehind
		if objectstore.ReachesFork(ends[c.Parent], c.Fork) {
			if from := n.Cluster.State().Named.Name(c.From); from != nil {
				c.FromNumber = from.Number
			}
			c.Password = rand.Text()
			if _, reason = n.Cluster.Propose(ctx, c); reason == nil {
				ends[c.Number] = c.End
				continue
			} else if _, refused := errors.AsType[*cluster.RejectedError](reason); !refused {
				return reason
			}
		}
		n.Log.Warn("could not recover a branch", "name", c.Name, "fork", c.Fork, "reason", reason)
		if err := named.RecordUnrecovered(n.Dir, c.Name, reason); err != nil {
			return err
		}
	}
	if count := len(n.Cluster.State().Named); count > 0 {
		n.Log.Warn(`the recovered branches have new passwords; "everpage branch url" prints them`, "branches", count)
	}
	return nil
}
