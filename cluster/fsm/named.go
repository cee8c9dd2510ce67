package fsm

import (
	"cmp"
	"slices"
	"strings"

	"everpage/cluster/command"
	"everpage/wal/pg"
)

// A named branch belongs to a source, and has a branch number. State.Branch finds it, but it is not among State.Branches,
// so the code that follows a primary and places shards never meets one.

// NamedFormat is the format of clusters that can have branches.
const NamedFormat = 8

// Named lists the branches of a source, by number. It includes their superseded lineages and their refreshes.
type Named []*command.NamedBranch

func (l Named) search(number uint32) (int, bool) {
	return slices.BinarySearchFunc(l, number, func(b *command.NamedBranch, n uint32) int { return cmp.Compare(b.Number, n) })
}

// Number finds a branch by its number; nil if there is none.
func (l Named) Number(number uint32) *command.NamedBranch {
	if i, ok := l.search(number); ok {
		return l[i]
	}
	return nil
}

// Name finds a branch by its name; nil if there is none.
func (l Named) Name(name string) *command.NamedBranch {
	if i := slices.IndexFunc(l, func(b *command.NamedBranch) bool { return b.Name == name && !b.Superseded() }); i >= 0 {
		return l[i]
	}
	return nil
}

// Children lists the names of the branches that were made from a branch.
func (l Named) Children(name string) (names []string) {
	for _, b := range l {
		if b.From == name && !b.Superseded() && !b.Hidden() {
			names = append(names, b.Name)
		}
	}
	return names
}

// FindNamed finds a branch of any source; nil if there is none.
func FindNamed(s *State, name string) (*command.NamedBranch, SourceInfo) {
	s = s.Whole()
	if b := s.Named.Name(name); b != nil {
		return b, s.Source
	}
	for _, src := range s.Sources {
		if b := src.Named.Name(name); b != nil {
			return b, src.SourceInfo
		}
	}
	return nil, SourceInfo{}
}

// NamedView returns the view of a source in which main is one of its branches. If that does not exist, there is no
// main.
func NamedView(source *State, name string) *State {
	v := *source
	v.whole, v.Source.Name, v.Main, v.Points, v.Left = source.Whole(), name, 0, nil, nil
	if b := source.Named.Name(name); b != nil {
		v.Main = b.Number
	}
	v.Follow.Epoch = uint64(v.Main)
	v.Follow.Conninfo, v.Follow.Sender, v.Follow.Hole = "", "", ""
	return &v
}

// pins are the LSNs of a branch at which named branches fork off, or its own server reads.
func (l Named) pins(branch uint32) (pins []pg.LSN) {
	for _, b := range l {
		if b.Parent == branch {
			pins = append(pins, b.Fork)
		} else if e := b.Open(); b.Number == branch && e != nil && e.Base > b.Fork {
			pins = append(pins, e.Base)
		}
	}
	return pins
}

// refuseNeeded keeps branches of a source from being deleted while named branches depend on them.
func refuseNeeded(s *State, needed func(branch uint32) bool) error {
	var names []string
	for _, b := range s.Named {
		if needed(b.Parent) && !slices.Contains(names, b.ShownName()) {
			names = append(names, b.ShownName())
		}
	}
	if len(names) > 0 {
		return refuse(`these branches depend on it: %s; remove them first with "everpage branch rm"`, someOf(names))
	}
	return nil
}

// someOf lists the first of many names.
func someOf(names []string) string {
	if len(names) > 10 {
		return strings.Join(names[:10], ", ") + " and more"
	}
	return strings.Join(names, ", ")
}

// The limits of one source.
const (
	MaxNamed = 5000
	maxInits = 4 << 20 // bytes of all scripts
)

func putNamed(s *State, c *command.PutNamedBranch) error {
	b := c.NamedBranch
	if err := command.CheckBranchName(b.Name); err != nil {
		return never("%v", err)
	}
	if len(b.Init) > command.MaxInit || b.Parent == 0 || b.Fork == 0 || len(b.Epochs) > 0 || b.Hidden() {
		return never("invalid definition of branch %q", b.Name)
	}
	if err := parses(b.Timeline, b.History); err != nil {
		return err
	}
	have := s.Named.Name(b.Name)
	if b.Superseded() {
		have = s.Named.Number(b.Number)
	}
	if b.SameHistory(have) && have.RestoredUS == b.RestoredUS && have.Password == b.Password {
		return nil // proposed twice
	}
	if c.Replaces != 0 {
		forgetRefresh(s, b.Name)
	}
	if err := cmp.Or(checkNamedPlace(s, c), checkNamedParent(s, c)); err != nil {
		return err
	}
	old := s.Named.Number(c.Replaces)
	if b.Number == 0 && s.Format >= RestoreFormat {
		if err := cmp.Or(checkOwner(s, old, &b), inheritOutdated(s, old, &b), checkAccepted(s, &b)); err != nil {
			return err
		}
	}
	if b.Number == 0 {
		restart(s, &b)
	}
	if old != nil {
		if b.RestoredUS != 0 {
			b.Opened = old.Opened
		}
		supersede(s, old, &b)
		defer forgetSuperseded(s)
	}
	s.NextBranch = max(s.NextBranch, b.Number+1)
	i, _ := s.Named.search(b.Number)
	s.Named = slices.Insert(slices.Clone(s.Named), i, &b)
	if s.whole == nil { // any other source implies that format
		s.Format = max(s.Format, NamedFormat)
	}
	return nil
}

// restart gives a branch the next number, and nothing of its own.
func restart(s *State, b *command.NamedBranch) {
	b.Number, b.End, b.Released = s.NextBranch, b.Fork, b.Fork
	b.Opened, b.Failure, b.Epochs, b.Bytes, b.Backup = 0, "", nil, 0, nil
	b.Outcome, b.Notes = command.Unmasked, nil
	s.NextBranch++
}

// checkNamedPlace refuses a name that is taken, and a branch that exceeds a limit.
func checkNamedPlace(s *State, c *command.PutNamedBranch) error {
	other, _ := FindNamed(s, c.Name)
	old := s.Named.Number(c.Replaces)
	switch {
	case c.Replaces == 0:
	case old == nil || old != other || old.Hidden():
		return refuse("branch %q was removed or reset concurrently", c.Name)
	case s.Format < RestoreFormat:
		return refuseParent(s, old, "reset")
	case c.RestoredUS != 0:
		return checkRestore(s, old, &c.NamedBranch)
	}
	owned, inits := 0, len(c.Init)
	for _, view := range s.Views() {
		for _, b := range view.Named {
			if b.Restricted && b.Owner == c.Owner && !b.Superseded() {
				owned++
			}
		}
	}
	for _, b := range s.Named {
		if b != old && !b.Superseded() {
			inits += len(b.Init)
		}
	}
	switch _, isSource := s.FindSource(c.Name); {
	case inits > maxInits && !c.Superseded():
		return refuse("the scripts of a source's branches can take at most %d MiB; make further branches from one that has run the script", maxInits>>20)
	case old != nil:
	case !s.AllKnow(NamedFormat):
		return refuse("cannot create a branch until all nodes run a release that supports branches")
	case other != nil && other.Label != c.Label:
		return refuse("the name %q collides with that of another branch: both have the identifier %q; choose another name", cmp.Or(c.Label, c.Name), c.Name)
	case other != nil:
		return refuse(`branch %q already exists; choose another name, or run "everpage branch rm %[1]s" first`, cmp.Or(c.Label, c.Name))
	case s.Named.descends(&c.NamedBranch, c.Name): // recovery has left out a parent
		return refuse("branch %q was made from an earlier branch %q; choose another name", c.From, c.Name)
	case isSource:
		return refuse("%q is the name of a source; choose another name", c.Name)
	case c.Number != 0 && s.Branch(c.Number) != nil:
		return refuse("lineage number %d is in use", c.Number)
	case c.Number == 0 && c.Restricted && owned >= c.Quota:
		return refuse(`%s has reached the quota of %d branches; remove one with "everpage branch rm"`, c.Owner, c.Quota)
	case c.Number == 0 && len(s.Named) >= MaxNamed:
		return refuse("a source can have at most %d branches", MaxNamed)
	}
	return nil
}

func checkNamedParent(s *State, c *command.PutNamedBranch) error {
	from, parent := s.Named.Name(c.From), s.Branch(c.Parent)
	holder := s.Named.Number(c.Parent)
	// Recovery, a restore, and a reset to the origin depend only on the parent lineage.
	needsFrom := c.From != "" && (c.FromNumber != 0 || s.Format < RestoreFormat)
	switch {
	case s.Source.Removed > 0:
		return s.refuseRemoved()
	case needsFrom && (from == nil || from.Number != c.FromNumber):
		return refuse("branch %q was removed or reset concurrently", c.From)
	case parent == nil || !parent.Imported, holder != nil && holder.Hidden():
		return refuse("lineage %d does not exist", c.Parent)
	case parent.Dropped > 0:
		return refuse(`lineage %d was dropped; run "everpage history undrop %[1]d" to restore it`, c.Parent)
	case s.Keeper(c.Parent, c.Fork) != c.Parent:
		return refuse("lineage %d starts after %s", c.Parent, c.Fork)
	}
	if h := s.Horizon(c.Parent); h.Excludes(c.Fork) && !slices.Contains(s.Pins(c.Parent), c.Fork) {
		return refuse("%s is below the horizon of lineage %d, which is planned at %s", c.Fork, c.Parent, h.Planned)
	}
	return nil
}

func refuseParent(s *State, b *command.NamedBranch, action string) error {
	if names := s.Named.Children(b.Name); len(names) > 0 {
		return refuse(`cannot %s branch %q, because these branches were made from it: %s; remove them first with "everpage branch rm"`, action, b.Name, someOf(names))
	}
	return nil
}

func dropNamed(s *State, c *command.DropNamedBranch) error {
	b := s.Named.Number(c.Branch)
	if b == nil {
		return nil // proposed twice
	}
	if !b.Superseded() {
		if err := refuseParent(s, b, "remove"); err != nil {
			return err
		}
		forgetRefresh(s, b.Name)
		forgetNamed(s, c.Branch)
	}
	forgetSuperseded(s)
	return nil
}

func forgetNamed(s *State, number uint32) {
	s.Named = slices.DeleteFunc(slices.Clone(s.Named), func(b *command.NamedBranch) bool { return b.Number == number })
	s.Horizons = slices.DeleteFunc(slices.Clone(s.Horizons), func(h Horizon) bool { return h.Branch == number })
	s.Leases = slices.DeleteFunc(slices.Clone(s.Leases), func(l Lease) bool { return l.Branch == number })
	s.Restored = slices.DeleteFunc(slices.Clone(s.Restored), func(r Restored) bool { return r.Branch == number })
}
