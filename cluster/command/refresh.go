package command

import (
	"crypto/sha256"
	"fmt"
	"strings"
)

// A refresh is a reset of a branch that has a superuser's script. It is built as a hidden branch, which takes the place of
// the old lineage once the script has succeeded. Everything in this file requires fsm.OperationsFormat.

// MaxAdditions bounds the names in Additions.
const MaxAdditions = 200

// Additions are tables and columns that did not exist when a masking script was accepted.
type Additions struct {
	Names []string `json:",omitempty"` // qualified, printable and sorted
	More  int      `json:",omitempty"` // how many did not fit into Names
}

// Count returns the number of additions.
func (a Additions) Count() int { return len(a.Names) + a.More }

// List joins up to limit names, and counts the others.
func (a Additions) List(limit int) string {
	shown := a.Names[:min(limit, len(a.Names))]
	parts := append([]string{}, shown...)
	if others := a.Count() - len(shown); others > 0 {
		parts = append(parts, fmt.Sprintf("%d not listed", others))
	}
	return strings.Join(parts, ", ")
}

// Code identifies the additions, so that an administrator accepts only those that were shown.
func (a Additions) Code() string {
	sum := sha256.Sum256(fmt.Appendf(nil, "%q %d", a.Names, a.More))
	return fmt.Sprintf("%x", sum[:6])
}

// RefreshFailure describes a refresh that has left its branch as it was. It never quotes a row.
type RefreshFailure struct {
	AtUS      int64  // µs since 1970
	Reason    string // names no table or column
	Additions string `json:",omitempty"` // the first ones, if they are the reason
}

// StartRefresh adds a hidden branch with the lineage that Reset would create. It cancels an earlier refresh of that branch.
type StartRefresh struct {
	Name  string // of the hidden branch; random
	Reset PutNamedBranch
}

// FinishRefresh lets a hidden branch that has been opened supersede the branch that it refreshes.
type FinishRefresh struct {
	Branch uint32 // the lineage of the hidden branch
	Force  bool   `json:",omitempty"` // even if a mount loses its pages
}

// FailRefresh records that a refresh of a branch has failed, and deletes its hidden branch.
type FailRefresh struct {
	Name    string
	Hidden  string `json:",omitempty"` // empty if the refresh was refused before it started
	Failure RefreshFailure
}

func (*StartRefresh) kind() Kind  { return kindStartRefresh }
func (*FinishRefresh) kind() Kind { return kindFinishRefresh }
func (*FailRefresh) kind() Kind   { return kindFailRefresh }
