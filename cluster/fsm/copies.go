package fsm

import (
	"cmp"
	"slices"

	"everpage/cluster/command"
)

// maxCopies limits the recorded copies of the object store.
const maxCopies = 100

func recordCopy(s *State, c *command.RecordCopy) error {
	if s.Format < BackupFormat {
		return refuse("recording copies requires cluster format %d", BackupFormat)
	}
	copies := slices.Clone(s.Copies)
	i := slices.IndexFunc(copies, func(known command.Copy) bool { return known.Location == c.Location })
	switch {
	case c.Forget && i < 0:
		return refuse(`no copy in %s is recorded; "everpage backup list" shows the copies`, c.Location)
	case c.Forget:
		copies = slices.Delete(copies, i, i+1)
	case i >= 0 && c.Damaged != 0:
		copies[i].Damaged = cmp.Or(copies[i].Damaged, c.Damaged)
	case i >= 0:
		copies[i] = c.Copy
	case len(copies) >= maxCopies:
		return refuse(`%d copies are recorded already; remove some with "everpage backup forget-copy URL"`, maxCopies)
	default:
		copies = append(copies, c.Copy)
	}
	s.Copies = copies
	return nil
}
