package fsm

import "everpage/cluster/command"

func setStoreMark(s *State, c *command.SetStoreMark) error {
	switch {
	case s.Format < BackupFormat:
		return refuse("marking the object store requires cluster format %d", BackupFormat)
	case s.StoreMark == c.New:
		return nil // proposed twice
	case s.StoreMark != c.Old:
		return refuse("another node has marked the object store meanwhile")
	}
	s.StoreMark = c.New
	return nil
}
