package fsm

import (
	"iter"
	"slices"

	"everpage/cluster/command"
)

// A reset or a restore gives a branch a new lineage. The superseded one stays in Named under the same name, without a
// server, for as long as it is needed. Nodes store, back up and collect it like any other, but only its number finds it.

// RestoreFormat is the format of clusters that can have superseded lineages, and the fields of command.NamedBranch that
// came with them.
const RestoreFormat = 9

// The limits of one branch.
const (
	maxRestoreDepth = 32 // restores that build on each other; a read may visit the lineage of each
	maxAbandoned    = 10 // restores that can be taken back
)

// Ancestry yields a lineage and those from which it inherits pages, up to the source.
func (l Named) Ancestry(b *command.NamedBranch) iter.Seq[*command.NamedBranch] {
	return func(yield func(*command.NamedBranch) bool) {
		for a := b; a != nil && yield(a); {
			a = l.Number(a.Parent)
		}
	}
}

// Origin returns the lineage with which a branch was created or last reset, and the number of restores between them.
func (l Named) Origin(b *command.NamedBranch) (origin *command.NamedBranch, depth int) {
	for origin = range l.Ancestry(b) {
		if origin.RestoredUS == 0 {
			break
		}
		depth++
	}
	return origin, depth
}

// Earlier lists the retained lineages that restores of a branch have superseded since its last reset, oldest first.
func (l Named) Earlier(b *command.NamedBranch) (earlier Named) {
	if b.RestoredUS == 0 {
		return nil
	}
	for _, a := range l {
		if a.Superseded() && b.SameHistory(a) {
			earlier = append(earlier, a)
		}
	}
	return earlier
}

// descends reports whether a branch was made from the named one, directly or not.
func (l Named) descends(b *command.NamedBranch, name string) bool {
	for ; b != nil && b.From != ""; b = l.Name(b.From) {
		if b.From == name {
			return true
		}
	}
	return false
}

// with returns a list in which change has been applied to a copy of each matching lineage.
func (l Named) with(matches func(*command.NamedBranch) bool, change func(*command.NamedBranch)) Named {
	changed := slices.Clone(l)
	for i, b := range l {
		if matches(b) {
			changed[i] = new(*b)
			changed[i].Epochs = slices.Clone(b.Epochs)
			change(changed[i])
		}
	}
	return changed
}

// fence stops the server of a lineage. The leader then ends its epoch.
func fence(b *command.NamedBranch) {
	if e := b.Open(); e != nil {
		e.Fenced = true
	}
}

// supersede hides the lineage old in favor of next.
func supersede(s *State, old, next *command.NamedBranch) {
	s.Named = s.Named.with(func(b *command.NamedBranch) bool { return b == old }, func(b *command.NamedBranch) {
		b.SupersededUS, b.Password, b.ExpiresUS, b.Notes = max(next.CreatedUS, next.RestoredUS, 1), "", 0, nil
		fence(b)
		if !b.Masks() {
			b.Init = ""
		}
	})
	if next.Masks() && (next.Init != old.Init || (old.KeepLargeObjects && !next.KeepLargeObjects)) {
		s.Named = s.Named.with(
			func(b *command.NamedBranch) bool { return s.Named.descends(b, old.Name) },
			func(b *command.NamedBranch) {
				b.Outdated = true
				if b.Restricted && s.Format >= SenderFormat { // earlier entries must replay as they did
					fence(b)
				}
			})
	}
}

// forgetSuperseded deletes the superseded lineages that no branch descends from or can be restored to.
func forgetSuperseded(s *State) {
	needed := map[uint32]bool{}
	for _, b := range s.Named {
		if b.Superseded() {
			continue
		}
		earlier := s.Named.Earlier(b)
		for _, tip := range append(earlier[max(0, len(earlier)-maxAbandoned):], b) {
			for a := tip; a != nil && !needed[a.Number]; a = s.Named.Number(a.Parent) {
				needed[a.Number] = true
			}
		}
	}
	for _, b := range s.Named {
		if !needed[b.Number] {
			forgetNamed(s, b.Number)
		}
	}
}

// checkRestore refuses a restore of old that leaves its own history or exceeds a limit.
func checkRestore(s *State, old, next *command.NamedBranch) error {
	switch _, depth := s.Named.Origin(next); {
	case old.Opened == 0 || next.Fork < old.Opened || !old.SameHistory(s.Named.Number(next.Parent)):
		return refuse("the target is not in the history of branch %q", old.Name)
	case depth > maxRestoreDepth:
		return refuse("at most %d restores of branch %q can build on each other; choose a target before the last restore, or reset the branch",
			maxRestoreDepth, old.Name)
	case len(s.Named) >= MaxNamed:
		return refuse("a source can have at most %d branches, including the lineages that restores have superseded", MaxNamed)
	}
	return nil
}
