package fsm

import (
	"slices"

	"everpage/cluster/command"
)

// changeNamed lets change work on a copy of a named branch, which then takes its place.
func changeNamed(s *State, number uint32, change func(b *command.NamedBranch) error) error {
	i, ok := s.Named.search(number)
	if !ok {
		return refuse("the branch was removed or reset")
	}
	b := *s.Named[i]
	b.Epochs = slices.Clone(b.Epochs)
	if err := change(&b); err != nil {
		return err
	}
	if b.Number != number {
		forgetNamed(s, number)
		s.Named = append(s.Named, &b)
		return nil
	}
	s.Named = slices.Clone(s.Named)
	s.Named[i] = &b
	return nil
}

func startEpoch(s *State, c *command.StartEpoch) error {
	e := c.Epoch
	if e.ID == 0 || len(e.Acceptors) == 0 || e.Fenced || e.End != 0 {
		return never("an epoch requires an ID and acceptors")
	}
	return changeNamed(s, c.Branch, func(b *command.NamedBranch) error {
		switch {
		case b.Epoch(e.ID) != nil:
			return nil // proposed twice
		case b.Superseded() || b.Revoked:
			return refuse("branch %q was reset, restored or closed concurrently", b.Name)
		case b.Open() != nil:
			return refuse("branch %q already has a server", b.Name)
		case b.CheckComplete() != nil:
			return refuse("%v", b.CheckComplete())
		case b.Failure != "":
			return refuse("branch %q could not be initialized", b.Name)
		case slices.ContainsFunc(e.Acceptors, func(id string) bool { return s.Node(id) == nil }):
			return refuse("the nodes of branch %q were changed concurrently", b.Name)
		case b.Opened == 0 && b.End > b.Fork: // its initialization was interrupted, and must not run on what it left
			restart(s, b)
		}
		e.Base = b.End
		b.Epochs = append(b.Epochs, e)
		return nil
	})
}

func fenceEpoch(s *State, c *command.FenceEpoch) error {
	return changeNamed(s, c.Branch, func(b *command.NamedBranch) error {
		if e := b.Epoch(c.Epoch); e != nil {
			e.Fenced = true
		}
		return nil
	})
}

func endEpoch(s *State, c *command.EndEpoch) error {
	return changeNamed(s, c.Branch, func(b *command.NamedBranch) error {
		switch e := b.Open(); {
		case e == nil || e.ID != c.Epoch:
			return nil // another node was first
		case !e.Fenced:
			return refuse("the epoch of branch %q is not fenced", b.Name)
		case max(c.End, b.Released) <= e.Base:
			b.Epochs = b.Epochs[:len(b.Epochs)-1]
		default:
			e.End = max(c.End, b.Released)
			b.End = e.End
		}
		if b.Opened > b.End { // only if its acceptors were removed by force
			b.Opened = 0
		}
		return nil
	})
}

func openNamed(s *State, c *command.OpenNamedBranch) error {
	return changeNamed(s, c.Branch, func(b *command.NamedBranch) error {
		switch e := b.Open(); {
		case e == nil || e.ID != c.Epoch || e.Fenced:
			return refuse("the server of branch %q was replaced", b.Name)
		case b.Opened != 0:
			return nil // proposed twice
		case c.Failure != "":
			b.Failure, e.Fenced = c.Failure, true
		case c.LSN <= e.Base:
			return refuse("branch %q cannot open at %s", b.Name, c.LSN)
		default:
			b.Opened, b.Outcome = c.LSN, c.Outcome
			if c.Notes != nil {
				b.Notes = *c.Notes
			}
		}
		return nil
	})
}

func releaseWAL(s *State, c *command.ReleaseWAL) error {
	return changeNamed(s, c.Branch, func(b *command.NamedBranch) error {
		if b.Released, b.Bytes = max(b.Released, c.LSN), c.Bytes; b.Open() == nil {
			b.Released = min(b.Released, b.End)
		}
		b.Epochs = slices.DeleteFunc(b.Epochs, func(e command.Epoch) bool { return e.End != 0 && e.End <= b.Released })
		return nil
	})
}

func setBranchBackup(s *State, c *command.SetBranchBackup) error {
	return changeNamed(s, c.Branch, func(b *command.NamedBranch) error {
		last := ""
		if len(b.Backup) > 0 {
			last = b.Backup[len(b.Backup)-1].Object
		}
		switch {
		case slices.Equal(b.Backup, c.Layers):
			return nil // proposed twice
		case last != c.Last:
			return refuse("the backup of branch %q was changed concurrently", b.Name)
		case c.OldestUS != 0 && c.OldestUS < s.CollectedUS:
			return refuse("the upload of branch %q took so long that garbage collection may have deleted its object", b.Name)
		}
		b.Backup = c.Layers
		return nil
	})
}

func acceptBranchLoss(s *State, c *command.AcceptBranchLoss) error {
	return changeNamed(s, c.Branch, func(b *command.NamedBranch) error {
		b.Loss = command.BranchLoss{}
		return nil
	})
}
