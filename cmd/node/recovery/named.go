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
	"everpage/wal"
	"everpage/wal/pg"
)

// recoverNamed records the named branches, with new passwords. The node fetches their versions afterwards. ends is how far
// each branch of the source was recovered. A branch that forked beyond that is left out, since other WAL may follow there.
func (n *source) recoverNamed(ctx context.Context, root *backup.Root, ends map[uint32]pg.LSN) error {
	children := map[string][]*command.PutNamedBranch{} // by name, since a parent may have a higher number than its child
	for _, r := range root.Named {
		c := &command.PutNamedBranch{}
		if err := json.Unmarshal(r.Record, &c.NamedBranch); err != nil {
			return fmt.Errorf("branch %d in the object store: %w", r.Branch, err)
		}
		children[c.From] = append(children[c.From], c)
	}
	for queue := children[""]; len(queue) > 0; {
		c := queue[0]
		queue = append(queue[1:], children[c.Name]...)
		end := ends[c.Parent]
		if end%pg.BlockSize == 0 { // no record ends within a page header
			end += wal.LongPageHeaderSize
		}
		if c.Fork > end {
			n.Log.Warn("could not recover a branch: the backup of its parent ends before the fork", "name", c.Name, "fork", c.Fork)
			continue
		}
		if from := n.Cluster.State().Named.Name(c.From); from != nil {
			c.FromNumber = from.Number
		}
		c.Password = rand.Text()
		_, err := n.Cluster.Propose(ctx, c)
		if _, refused := errors.AsType[*cluster.RejectedError](err); refused {
			n.Log.Warn("could not recover a branch", "name", c.Name, "reason", err)
			continue
		} else if err != nil {
			return err
		}
		ends[c.Number] = c.End
	}
	if count := len(n.Cluster.State().Named); count > 0 {
		n.Log.Warn(`the recovered branches have new passwords; "everpage branch url" prints them`, "branches", count)
	}
	return nil
}
