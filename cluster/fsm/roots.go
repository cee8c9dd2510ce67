package fsm

import (
	"slices"

	"everpage/cluster/command"
)

// maxRootWriters limits the writers whose roots a source remembers.
const maxRootWriters = 100

// RootStamps has the last stamp of each recent writer of roots, least recently recorded first.
type RootStamps []command.RootStamp

// Includes reports whether a stamp, or a later one of its writer, has been recorded.
func (list RootStamps) Includes(stamp command.RootStamp) bool {
	i := list.index(stamp.Writer)
	return i >= 0 && stamp.Serial <= list[i].Serial
}

func (list RootStamps) index(writer string) int {
	return slices.IndexFunc(list, func(s command.RootStamp) bool { return s.Writer == writer })
}

func recordRoots(s *State, c *command.RecordRoots) error {
	if s.Format < OperationsFormat {
		return refuse("recording roots requires cluster format %d", OperationsFormat)
	}
	list := slices.Clone(s.Roots)
	for _, stamp := range c.Stamps {
		if i := list.index(stamp.Writer); i >= 0 {
			stamp.Serial = max(stamp.Serial, list[i].Serial)
			list = slices.Delete(list, i, i+1)
		}
		list = append(list, stamp)
	}
	s.Roots = list[max(0, len(list)-maxRootWriters):]
	return nil
}
