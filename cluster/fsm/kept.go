package fsm

import (
	"reflect"

	"everpage/cluster/command"
)

// KeptOf returns the kept files of the followed directory, which may still be those that it has inherited. It returns the zero
// value if an attached server is followed.
func KeptOf(s *State) command.Kept {
	if s.Follow.Sender == "" {
		return command.Kept{}
	}
	return s.Primary.Kept
}

// putKeptFiles is refused from the entry on that fences the WAL.
func putKeptFiles(s *State, c *command.PutKeptFiles) error {
	known := s.Primary.Kept.KeptFiles
	switch {
	case c.Directory == "" || c.Directory != s.Follow.Sender:
		return refuse("the nodes do not follow the directory")
	case s.TakeOvers.Pending.ID != "":
		return refuse("the directory is fenced by the take-over of %s", s.TakeOvers.Pending.Holder)
	case s.Primary.Recovery != nil:
		return refuse("the recovered nodes have yet to find the latest primary")
	case c.Base != 0 && (!s.Primary.Kept.Current || known.Directory != c.Directory || known.Sequence < c.Base):
		return refuse("the nodes lack the previous record of the kept files")
	case known.Directory == c.Directory && known.Sequence >= c.Sequence && !reflect.DeepEqual(known, c.KeptFiles):
		return refuse("the nodes have a later record of the kept files")
	}
	s.Primary.Kept = command.Kept{KeptFiles: c.KeptFiles, Current: true}
	return nil
}
