package episode

import (
	"slices"
)

// This file finds the scripts among departures: migrations, and loads such as that of a dump. findScripts joins their
// steps, and script.parts chooses those that an undo would have to revert.

const (
	minLoadedTables = 2 // one new table that is then filled is a copy or a report
	minCopiedTables = 4 // a person may save a few tables by CREATE TABLE AS
)

// script is DDL at the pace of a program, with the writes to the tables that it concerns.
type script struct {
	group
	known bool            // the database was known when it began
	first map[string]Verb // its first DDL on each object
	empty map[string]bool // the tables that it created or truncated
}

// migrates reports whether a departure ran DDL, or wrote the table of a migration tool.
func (f *finder) migrates(d *departure) bool {
	return d.hasEffect(func(e Effect) bool { return e.Verb.isDDL() || f.isRecord(e.Family) })
}

// findScripts takes the result of findJobs, and returns the scripts and the groups that belong to none.
func (f *finder) findScripts(groups []*group) (scripts []*script, others []*group) {
	var open []*script
	for _, g := range groups {
		d := g.steps[0]
		open = slices.DeleteFunc(open, func(s *script) bool { return d.pauseAfter(s.Last) > maxJobPause })
		if i := slices.IndexFunc(open, func(s *script) bool { return f.continues(s, d) }); i >= 0 {
			open[i].extend(g)
		} else if f.migrates(d) {
			s := &script{known: f.knows(d.database(), d.Time), first: map[string]Verb{}, empty: map[string]bool{}}
			s.extend(g)
			open = append(open, s)
			scripts = append(scripts, s)
		} else {
			others = append(others, g)
		}
	}
	return scripts, others
}

func (s *script) extend(g *group) {
	s.append(g.steps...)
	for _, e := range g.steps[0].Effects { // a step with DDL is alone in its group
		if _, seen := s.first[e.Object]; !seen && e.Verb.isDDL() {
			s.first[e.Object] = e.Verb
		}
		if e.Verb.leavesEmpty() {
			s.empty[e.Object] = true
		}
	}
}

// owns reports whether an effect is on an object that did not exist before the script.
func (s *script) owns(e Effect) bool { return s.first[e.Object] == Create }

// continues reports whether a departure is the next step of a script.
func (f *finder) continues(s *script, d *departure) bool {
	harms := d.has(Verb.harms)
	switch {
	case d.likeApplication:
		return false
	case s.known && !harms && d.hasEffect(s.owns): // it fills or indexes the new tables, which can take long
		return true
	case d.pauseAfter(s.Last) > programPause && !s.includes(d.Transaction):
		return false
	case f.migrates(d):
		return true
	case harms: // it converts the rows of a table that the script has altered
		return d.hasEffect(func(e Effect) bool { return s.first[e.Object].isDDL() && !s.empty[e.Object] })
	}
	return d.hasEffect(func(e Effect) bool { return s.empty[e.Object] })
}

// parts divides a script into the steps that did or completed harm, and those that harmed only the script's own
// objects, as pg_repack does. Work before the first harm, such as a safety copy, is in neither.
//
// In a known database, all steps after the first harm complete it. In an unknown one they may be ordinary maintenance,
// so they must create a lost object again, or be part of a load into such objects.
func (s *script) parts() (harm, scratch *group) {
	harm, scratch = newGroup(), newGroup()
	replaced := map[string]bool{} // the objects and databases that harm has destroyed or created
	isReplaced := func(e Effect) bool { return replaced[e.Object] || replaced[e.Database] }
	loads := false
	for i, d := range s.steps {
		harmful := d.hasEffect(func(e Effect) bool { return e.Verb.harms() && !s.owns(e) })
		if harmful && harm.Count == 0 {
			loads = slices.ContainsFunc(s.steps[i:], func(d *departure) bool { return d.rowsOf(Insert) >= MassRows })
		}
		replaces := d.hasEffect(func(e Effect) bool { return isReplaced(e) && (loads || e.Verb == Create) })
		if harmful || replaces || (s.known && harm.Count > 0) {
			harm.append(d)
			for _, e := range d.Effects {
				replaced[e.Object] = replaced[e.Object] || e.Verb >= Redefine || e.Verb == Create
			}
		} else if d.has(Verb.harms) {
			scratch.append(d)
		}
	}
	return harm, scratch
}

// isLoad reports whether an episode looks like the load of a dump. It put at least MassRows rows into tables that it
// created, and no migration tool recorded it. Either those tables replace dropped ones, or they are several, in a known
// database that lost no values.
func (f *finder) isLoad(e *Episode) bool {
	dropped, filled := map[string]bool{}, map[string]int64{}
	needed := minCopiedTables
	for _, t := range e.Members {
		if t.onlyInserts() {
			needed = minLoadedTables
		}
		for _, effect := range t.Effects {
			_, created := filled[effect.Object]
			switch {
			case effect.Verb == Create, created && effect.Verb == Drop:
				filled[effect.Object] = 0
			case created && effect.Verb == Insert:
				filled[effect.Object] += effect.Rows
			case effect.Verb == Drop:
				dropped[effect.Object] = true
			case !created && !effect.Verb.isDDL() && f.isRecord(effect.Family):
				return false
			}
		}
	}
	tables, rows := 0, int64(0)
	replaces := e.Worst == DropDatabase
	for object, n := range filled {
		if n > 0 {
			tables++
			rows += n
			replaces = replaces || dropped[object]
		}
	}
	return rows >= MassRows && (replaces || (e.Known && tables >= needed && e.Worst < Retype))
}
