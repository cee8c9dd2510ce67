package fsm

import (
	"slices"

	"everpage/cluster/command"
	"everpage/wal/pg"
)

// KindFormat is the format of clusters that can follow a server other than a primary.
const KindFormat = 9

// CheckKind refuses a kind of server that the cluster cannot follow, and a replay that would add to a history other
// than that of a replay. continues says whether the server would continue main.
func (s *State) CheckKind(kind pg.ServerKind, continues bool) error {
	switch {
	case kind == pg.KindPrimary:
	case !kind.Valid():
		return never("unknown kind of server %.40q", kind)
	case !s.AllKnow(KindFormat):
		return refuse("cannot follow a standby or import a backup until all nodes run a release that supports it")
	case kind != pg.KindReplay, s.Follow.Kind == pg.KindReplay && continues:
	case s.Follow.keepsSlots() || slices.ContainsFunc(s.Branches, func(b Branch) bool { return b.Imported && b.Dropped == 0 }):
		return refuse("source %q already has a history; import into a new source with --source NAME", s.SourceName())
	}
	return nil
}

// keepsSlots reports whether a server is attached on which unused slots must be dropped. A replay is deleted with its
// slots.
func (f Follow) keepsSlots() bool { return f.Conninfo != "" && f.Kind != pg.KindReplay }

func (s *State) setKind(kind pg.ServerKind) {
	if s.Follow.Kind = kind; kind != pg.KindPrimary {
		s.Format = max(s.Format, KindFormat)
	}
}

// setServer makes a server the followed one.
func (s *State) setServer(c *command.Attach) {
	f := &s.Follow
	f.Epoch++
	f.Conninfo, f.Primary = c.Conninfo, c.Primary
	f.Sender = ""
	s.Primary.Recovery = nil
	f.SystemIdentifier, f.Major, f.WALSegmentSize = c.SystemIdentifier, c.Major, c.WALSegmentSize
	s.setKind(c.Kind)
	if f.keepsSlots() {
		s.useSlots(c)
		s.endDeferral(c)
	}
}
