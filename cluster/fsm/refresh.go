package fsm

import (
	"slices"
	"strings"

	"everpage/cluster/command"
)

// A refresh is built as a hidden branch beside the one that it refreshes, which has at most one. SQL endpoints initialize
// it like any other branch. It is not listed, has no children, and is deleted when its branch is reset, restored or removed.

// Refresh returns the hidden branch that refreshes a branch; nil if there is none.
func (l Named) Refresh(name string) *command.NamedBranch {
	for _, b := range l {
		if b.Hidden() && b.Refreshes == name {
			return b
		}
	}
	return nil
}

// forgetRefresh deletes the hidden branch of a branch, if it has one.
func forgetRefresh(s *State, name string) {
	if hidden := s.Named.Refresh(name); hidden != nil {
		forgetNamed(s, hidden.Number)
	}
}

func startRefresh(s *State, c *command.StartRefresh) error {
	if command.CheckBranchName(c.Name) != nil || c.Reset.Replaces == 0 || c.Reset.Number != 0 || !c.Reset.Masks() {
		return never("invalid refresh of branch %q", c.Reset.Name)
	}
	if s.Format < OperationsFormat {
		return refuse("a refresh requires cluster format %d", OperationsFormat)
	}
	other, _ := FindNamed(s, c.Name)
	if other != nil && other.Refreshes == c.Reset.Name {
		return nil // proposed twice
	}
	if _, isSource := s.FindSource(c.Name); isSource || other != nil {
		return refuse("the name %q is in use", c.Name)
	}

	// The reset is applied to a copy of the state, so that a refresh is refused for the same reasons.
	trial := *s
	if err := keepingMounts(&trial, c.Reset.Force, func() error { return putNamed(&trial, &c.Reset) }); err != nil {
		return err
	}
	if trial.NextBranch == s.NextBranch {
		return nil // proposed twice, and finished meanwhile
	}
	hidden := *trial.Named.Name(c.Reset.Name)
	hidden.Name = c.Name
	hidden.Refreshes = c.Reset.Name

	forgetRefresh(s, hidden.Refreshes)
	s.Named = append(slices.Clone(s.Named), &hidden)
	s.NextBranch = trial.NextBranch
	forgetSuperseded(s)
	return nil
}

func finishRefresh(s *State, c *command.FinishRefresh) error {
	hidden := s.Named.Number(c.Branch)
	switch {
	case hidden == nil:
		return refuse("the refresh was canceled concurrently")
	case !hidden.Hidden():
		return nil // proposed twice
	case hidden.Opened == 0:
		return refuse("the script of branch %q has not finished", hidden.Refreshes)
	}
	supersede(s, s.Named.Name(hidden.Refreshes), hidden)
	s.Named = s.Named.with(func(b *command.NamedBranch) bool { return b.Number == c.Branch }, func(b *command.NamedBranch) {
		b.Name = b.Refreshes
		b.Refreshes = ""
		fence(b) // its SQL endpoint knows the server by the old name
	})
	forgetSuperseded(s)
	return nil
}

func failRefresh(s *State, c *command.FailRefresh) error {
	if s.Format < OperationsFormat {
		return refuse("a refresh requires cluster format %d", OperationsFormat)
	}
	if c.Hidden != "" {
		hidden := s.Named.Refresh(c.Name)
		if hidden == nil || hidden.Name != c.Hidden {
			return nil // it has finished, or was canceled
		}
		forgetNamed(s, hidden.Number)
		forgetSuperseded(s)
	}
	branch := s.Named.Name(c.Name)
	s.Named = s.Named.with(
		func(b *command.NamedBranch) bool { return b == branch },
		func(b *command.NamedBranch) { b.FailedRefresh = c.Failure })
	return nil
}

// LastMasked returns the lineage with whose fork a refresh of a branch is compared: the one with which the branch was
// created or last reset. If its script has failed, it is the newest earlier one that a child retains, or nil.
func (l Named) LastMasked(name string) *command.NamedBranch {
	for _, b := range slices.Backward(l) {
		if b.Name == name && b.Masks() && b.Failure == "" {
			return b
		}
	}
	return nil
}

// Unaccepted returns the tables and columns in a branch's data that were not accepted for the last script that has
// masked it.
func (l Named) Unaccepted(b *command.NamedBranch) command.Additions {
	for a := range l.Ancestry(b) {
		if a.Masks() {
			return a.Unaccepted
		}
	}
	return command.Additions{}
}

// checkAccepted keeps such tables and columns from a developer. It does not name them.
func checkAccepted(s *State, next *command.NamedBranch) error {
	if next.Restricted && s.Named.Unaccepted(next).Count() > 0 {
		return refuse(`branch %q has tables or columns that were added after its masking script was accepted; `+
			`ask an admin to run "everpage doctor"`, next.From)
	}
	return nil
}

// DevelopersReach reports whether developers can get the data of a branch at a Unix time: one has a branch below it, or a
// certificate that names it or a descendant.
func DevelopersReach(s *State, name string, now int64) bool {
	inherits := func(b *command.NamedBranch) bool {
		return b != nil && (b.Name == name || s.Named.descends(b, name))
	}
	for _, c := range s.Whole().Security.Certificates {
		if c.Quota == 0 || c.Revoked || c.Expires <= now {
			continue
		}
		for parent := range strings.FieldsSeq(c.Sources) {
			if inherits(s.Named.Name(parent)) {
				return true
			}
		}
	}
	return slices.ContainsFunc(s.Named, func(b *command.NamedBranch) bool {
		return b.Restricted && !b.Revoked && !b.Superseded() && inherits(b)
	})
}
