package objectplan

import (
	"slices"
	"strings"
)

// This file orders the statements of the chosen pieces.

// phase is a stage of a restoration. No restored trigger exists while rows are written.
type phase int

const (
	phaseDefine phase = iota // schemas, types, functions, views, empty tables and nullable columns
	phaseKeys                // indexes, and the constraints that have one
	phaseAttach              // a partition that has its indexes joins an existing table, which adopts them
	phaseForeignKeys
	phaseDefaults   // and generated columns, which rewrite their tables
	phaseColumns    // NOT NULL and the other properties of restored columns
	phaseRest       // triggers, policies, and whatever else must wait for the rows
	phasePrivileges // and event triggers
	phaseRefresh    // of materialized views
	phases          // the number of phases
)

// The first phases after the rows are written.
const (
	afterRescuedRows = phaseKeys     // which is fastest
	afterUndoneRows  = phaseDefaults // since an undo finds its conflicts by the keys
)

// phaseOf returns the earliest phase of an entry.
func phaseOf(e *entry) phase {
	switch {
	case e.kind == "CONSTRAINT" && strings.Contains(e.sql, " NOT VALID;"): // a NOT NULL that old rows may violate
		return phaseRest
	case e.kind == "CONSTRAINT", e.kind == "INDEX", e.kind == "INDEX ATTACH":
		return phaseKeys
	case e.kind == "FK CONSTRAINT":
		return phaseForeignKeys
	case e.kind == "ACL", e.kind == "DEFAULT ACL", e.kind == "EVENT TRIGGER":
		return phasePrivileges
	case e.kind == kindDefaultOrCheck:
		return phaseDefaults
	case e.postData:
		return phaseRest
	}
	return phaseDefine
}

// Step is a statement on the destination, and what it creates.
type Step struct{ Label, SQL string }

// agenda collects steps. Within a phase, they keep the order in which they were added.
type agenda struct {
	placed map[*piece]phase
	steps  [phases][]Step
}

func newAgenda() *agenda { return &agenda{placed: map[*piece]phase{}} }

// place chooses the phase of a piece: the earliest one, unless a piece that it needs has been placed later.
func (a *agenda) place(p *piece, earliest phase) phase {
	in := earliest
	for _, needed := range p.needs {
		in = max(in, a.placed[needed])
	}
	a.placed[p] = in
	return in
}

func (a *agenda) add(in phase, label, sql string) {
	a.steps[in] = append(a.steps[in], Step{label, sql})
}

// split returns the steps before a phase, and those from it on.
func (a *agenda) split(at phase) (before, after []Step) {
	return slices.Concat(a.steps[:at]...), slices.Concat(a.steps[at:]...)
}
