package episode

import (
	"slices"
	"time"
)

// This file turns departures into episodes, for Search.Find. finder.chains joins departures that are close in time,
// chain.roles tells which steps of a chain did harm, and finder.cut chooses those and the steps that complete them.
// finder.episodes drives all three.

// The longest time between two steps of an accident. Where routine is unknown, good work departs from it too, so only the
// pace of a program joins transactions.
const (
	shortPause = 5 * time.Second
	longPause  = 30 * time.Second
)

// chain is departures that are close together in one database.
type chain struct {
	steps   []departure
	known   bool              // the database was known when the chain began
	jobs    map[Activity]bool // the activities of the steps that are parts of jobs
	created map[string]bool   // the objects that the steps created
}

// resumes reports whether a departure continues a chain's job, or fills the tables that the chain has created.
func (c *chain) resumes(d departure) bool {
	return slices.ContainsFunc(d.Effects, func(e Effect) bool {
		return (d.job && c.jobs[e.Activity]) || (c.known && c.created[e.Object] && !d.has(Verb.harms))
	})
}

// adjoins reports whether a departure follows a chain closely. In an unknown database a job may be the application itself,
// so it stays apart from other departures.
func (c *chain) adjoins(d departure) bool {
	if c.known {
		return c.pause(d) <= longPause
	}
	return c.pause(d) <= shortPause && d.job == c.steps[0].job
}

// pause returns the time from the chain's last commit to the beginning of d. If the clock went back, it returns by how
// much.
func (c *chain) pause(d departure) time.Duration {
	last := c.steps[len(c.steps)-1].Time
	return max(d.began.Sub(last), last.Sub(d.Time))
}

func (c *chain) add(d departure) {
	c.steps = append(c.steps, d)
	for _, e := range d.Effects {
		if d.job {
			c.jobs[e.Activity] = true
		}
		if e.Verb == Create {
			c.created[e.Object] = true
		}
	}
}

// chains joins the departures. An undo and the drop of a database end all chains of their database.
//
// A chain stays open for maxJobPause after its last step, so a database can have several. A departure joins the first
// one that it adjoins or resumes. Undone transactions never share a chain with those in effect, and undos are in none.
func (f *finder) chains() (all []*chain) {
	slices.SortFunc(f.departed, func(a, b departure) int { return compareCommits(a.Transaction, b.Transaction) })
	open := map[string][]*chain{}
	for _, d := range f.departed {
		database := d.database()
		if d.Standing == Undo && database == "" { // it wrote nothing
			clear(open)
		}
		if d.Standing == Undo || d.has(func(v Verb) bool { return v == DropDatabase }) {
			delete(open, database)
		}
		if d.Standing == Undo {
			continue
		}
		list := slices.DeleteFunc(open[database], func(c *chain) bool { return c.pause(d) > maxJobPause })
		i := slices.IndexFunc(list, func(c *chain) bool { return c.steps[0].Standing == d.Standing && (c.adjoins(d) || c.resumes(d)) })
		if i < 0 {
			i = len(list)
			list = append(list, &chain{known: f.knows(database, d.Time), jobs: map[Activity]bool{}, created: map[string]bool{}})
			all = append(all, list[i])
		}
		list[i].add(d)
		open[database] = list
	}
	return all
}

// role is what a step means for an accident.
type role int

const (
	additive role = iota // it destroyed nothing
	scratch              // it harmed only what the chain had created, as pg_repack does
	harmful
)

// roles returns the role of each step, which is the worst one among its effects.
//
// Two rules differ in an unknown database. The chain may have created and filled the real tables, so only DDL on its
// own objects is scratch. And an update or a delete is harmful only if it is a mass change, or part of a job or a run.
func (c *chain) roles() []role {
	roles := make([]role, len(c.steps))
	fresh := map[string]bool{} // false: it was there before the chain
	for i, d := range c.steps {
		for _, e := range d.Effects {
			if _, seen := fresh[e.Object]; !seen {
				fresh[e.Object] = e.Verb == Create
			}
			switch {
			case !e.Verb.harms():
			case fresh[e.Object] && (c.known || e.Verb.isDDL()):
				roles[i] = max(roles[i], scratch)
			case e.Verb.isDDL() || d.job || d.run != nil || c.known || modified(d.Transaction) >= MassRows:
				roles[i] = harmful
			}
		}
	}
	return roles
}

func modified(t *Transaction) (rows int64) {
	for _, e := range t.Effects {
		if e.Verb == Update || e.Verb == Delete {
			rows += e.Rows
		}
	}
	return rows
}

// cut returns the steps of a role, with those that complete them.
//
// Work before the first harm, such as a safety copy, is never included. What is added later is included if it replaces
// what was lost. Other additions are included only in a known database, and rows only while the harm goes on:
// afterwards they are more likely other work, or the application's reaction.
func (f *finder) cut(c *chain, roles []role, wanted role) (steps []departure) {
	first := slices.Index(roles, wanted)
	if first < 0 {
		return nil
	}
	last := first
	for i, r := range roles {
		if r == wanted {
			last = i
		}
	}
	// replaced has the objects and databases that the included steps have destroyed or created so far.
	replaced := map[string]bool{}
	isReplaced := func(e Effect) bool { return replaced[e.Object] || replaced[e.Database] }
	loading := slices.ContainsFunc(c.steps[first:], func(d departure) bool { return d.rows()-modified(d.Transaction) >= MassRows })
	for i, d := range c.steps {
		replaces := slices.ContainsFunc(d.Effects, isReplaced)
		var include bool
		switch {
		case i < first:
			include = d.job && d.run != nil // the first round of a loop
		case roles[i] == wanted:
			include = true
		case d.run != nil: // a member of a run
			lastRound := i == last+1 && c.steps[last].job
			include = i < last || lastRound || (replaces && f.levels[d.run.Activity] == 0)
		case c.known:
			include = i < last || replaces || d.has(Verb.isDDL)
		case replaces && roles[i] == additive: // in an unknown database
			include = loading || slices.ContainsFunc(d.Effects, func(e Effect) bool { return e.Verb == Create && isReplaced(e) })
		}
		if !include {
			continue
		}
		steps = append(steps, d)
		for _, e := range d.Effects {
			if e.Verb >= Redefine || e.Verb == Create || (c.known && e.Verb == Delete) {
				replaced[e.Object] = true
			}
		}
	}
	return steps
}

// episodes returns the possible accidents among the departures, the likeliest first. If wanted is not nil, it must
// accept a member of each. A chain normally yields the episode of its harmful steps, with these exceptions:
//
//   - In a known database, the whole chain is the episode if it loaded a dump and did no certain harm otherwise. It is
//     also the episode, with little weight, if it only inserted many rows into existing tables.
//   - In an unknown database, the scratch steps form a second episode, with the least weight, because the objects that
//     the chain created may be the real ones.
func (f *finder) episodes(wanted func(*Transaction) bool) (found []*Episode) {
	for _, c := range f.chains() {
		roles := c.roles()
		e := f.newEpisode(c, f.cut(c, roles, harmful))
		if c.known {
			// A dump's leading steps are additive, and its harm is that it adds rows.
			whole := f.newEpisode(c, c.steps)
			// A weight of 0 means no accident. Doubtful means that only the catalogs can tell whether its DDL destroyed
			// anything.
			if (e.Weight == 0 || e.Doubtful()) && whole.Load {
				e = whole
			}
			if e.Weight == 0 && whole.inserted >= MassRows {
				e = whole
				e.Weight = 1
			}
		} else if own := f.newEpisode(c, f.cut(c, roles, scratch)); own.Weight > 0 {
			own.Weight = 0.1
			found = append(found, own)
		}
		if e.Weight > 0 {
			found = append(found, e)
		}
	}
	if wanted != nil {
		found = slices.DeleteFunc(found, func(e *Episode) bool { return !slices.ContainsFunc(e.Members, wanted) })
	}
	slices.SortFunc(found, compareEpisodes)
	kept := map[bool]int{} // harmless DDL must not displace a loss
	return slices.DeleteFunc(found, func(e *Episode) bool {
		kept[e.Doubtful()]++
		return kept[e.Doubtful()] > maxEpisodes
	})
}
