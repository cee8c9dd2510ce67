package fsm

import (
	"errors"
	"slices"
	"strings"

	"everpage/cluster/command"
)

// MaxSources bounds the sources of a cluster besides the default one.
const MaxSources = 1000

// changeSource lets change work on the view of a source, and keeps the result unless it fails.
func (s *State) changeSource(i int, change func(view *State) error) error {
	view := s.Sources[i].view(s)
	if err := change(view); err != nil {
		return err
	}
	s.Sources = slices.Clone(s.Sources)
	s.Sources[i] = sourceOf(view)
	s.NextBranch, s.NextLease, s.Format = view.NextBranch, view.NextLease, max(s.Format, view.Format)
	return nil
}

func (s *State) inSource(in *command.InSource) (result any, err error) {
	c, err := in.Command()
	if errors.Is(err, command.ErrMalformed) {
		return nil, never("%v", err)
	} else if err != nil {
		return nil, err
	}
	i := s.sourceIndex(in.ID)
	if i < 0 || s.Sources[i].Purging() {
		return nil, refuse("the source no longer exists")
	}
	err = s.changeSource(i, func(view *State) (err error) {
		result, err = view.apply(c)
		return err
	})
	return result, err
}

func (s *State) addSource(c *command.AddSource) error {
	if err := command.CheckSourceName(c.Name); err != nil {
		return never("%v", err)
	}
	other, taken := s.FindSource(c.Name)
	branch, _ := FindNamed(s, c.Name)
	developer := slices.IndexFunc(s.Security.Certificates, func(cert command.Certificate) bool {
		return cert.Quota > 0 && !cert.Revoked && slices.Contains(strings.Fields(cert.Sources), c.Name)
	})
	switch {
	case c.ID == "" || strings.Trim(c.ID, "0123456789abcdef") != "" || len(c.Hosts) == 0:
		return never("a source requires a hexadecimal ID and a host")
	case taken && other.ID == c.ID:
		return nil // proposed twice
	case taken && other.Purging():
		return refuse("source %q was removed, and its data is still being deleted; try again later, or choose another name", c.Name)
	case taken, s.sourceIndex(c.ID) >= 0:
		return refuse("source %q already exists", c.Name)
	case branch != nil:
		return refuse("%q is the name of a branch; choose another name", c.Name)
	case developer >= 0: // it was meant for a masked branch, or for another source
		return refuse(`the developer %s may make branches of anything that is named %q; revoke that certificate, or choose another name`, s.Security.Certificates[developer].Name, c.Name)
	case !s.AllKnow(SourcesFormat):
		return refuse("cannot add a source until all nodes run a release that supports multiple sources")
	case len(s.Sources) >= MaxSources:
		return refuse("a cluster can have at most %d sources", MaxSources)
	}
	src := &Source{SourceInfo: SourceInfo{Name: c.Name, ID: c.ID, Lead: c.Hosts[0], Term: 1}, NextTimeline: 2, Map: make([]Assignment, s.Shards), MapEpoch: 1}
	for _, id := range c.Hosts {
		if s.Node(id) == nil || src.Host(id) != nil {
			return refuse("node %s cannot host source %q: it is not a member, or is listed twice", id, c.Name)
		}
		src.Hosts = append(src.Hosts, Host{Node: id})
	}
	if c.Purging {
		src.Removed = command.DroppedHours + 2
	}
	s.Format, s.NextBranch = max(s.Format, SourcesFormat), max(s.NextBranch, c.NextBranch)
	i, _ := slices.BinarySearchFunc(s.Sources, c.Name, func(src *Source, name string) int { return strings.Compare(src.Name, name) })
	s.Sources = slices.Insert(slices.Clone(s.Sources), i, src)
	return s.changeSource(i, func(view *State) error {
		if c.Attach != nil {
			return view.attach(c.Attach)
		}
		view.giveAll(src.Lead)
		return nil
	})
}

func (s *State) removeSource(c *command.RemoveSource) error {
	if err := RefuseMounted(s.Leases, func(Lease) bool { return !c.Undo && !c.Force }); err != nil {
		return err
	}
	switch {
	case c.Undo:
		s.Source.Removed = 0
	case !s.AllKnow(SourcesFormat):
		return refuse("cannot remove a source until all nodes run a release that supports it")
	case s.Follow.HasPrimary():
		return refuse("a primary is still attached to source %q", s.SourceName())
	case len(s.Named) > 0:
		return RefuseRemoval(s)
	case !s.InUse():
		return refuse("source %q has no history", s.SourceName())
	default:
		s.Source.Removed = max(s.Source.Removed, 1)
		s.several()
		if s.whole == nil { // any other source implies that format
			s.Format = max(s.Format, SourcesFormat)
		}
	}
	return nil
}

// RefuseRemoval returns an error if the source has branches, which prevent its removal.
func RefuseRemoval(s *State) error {
	if err := refuseNeeded(s, func(uint32) bool { return true }); err != nil {
		return refuse("cannot remove source %q, because %v", s.SourceName(), err)
	}
	return nil
}

// refuseRemoved keeps a primary from being attached to a source that is about to be deleted.
func (s *State) refuseRemoved() error {
	if s.Source.Removed > 0 {
		return refuse(`source %q was removed; run "everpage source rm %[1]s --undo" to restore it`, s.SourceName())
	}
	return nil
}

func (s *State) forgetSource(c *command.ForgetSource) error {
	i := s.sourceIndex(c.ID)
	switch {
	case i < 0:
		return nil // proposed twice
	case !s.Sources[i].Purging():
		return refuse("source %q is still in use, or its removal can still be undone", s.Sources[i].Name)
	}
	s.Sources = slices.Delete(slices.Clone(s.Sources), i, i+1)
	return nil
}
