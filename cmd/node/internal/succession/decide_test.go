package succession

import (
	"testing"

	"everpage/cluster/command"
	"everpage/wal"
	"everpage/wal/pg"
)

// Reasons in history files.
const (
	promoted      = "no recovery target specified"
	inPlace       = "restored in place by everpage at 0/500"
	inPlaceLatest = inPlace + ", latest"
	successor     = inPlaceLatest + ", take-over abc"
	plain         = "restored by everpage at 0/500"
	plainLatest   = plain + ", latest"
	cloned        = "cloned by everpage at 0/500 as X"
)

var first = wal.History{Timeline: 1}

// fork returns the history of a timeline that leaves another.
func fork(parent wal.History, timeline pg.TimelineID, reason string) wal.History {
	entry := wal.HistoryEntry{Timeline: parent.Timeline, Switch: 0x500 * pg.LSN(parent.Timeline), Reason: reason}
	return wal.History{Timeline: timeline, Parents: append(append([]wal.HistoryEntry{}, parent.Parents...), entry)}
}

func TestDecide(t *testing.T) {
	var never command.TakeOvers
	pending := command.TakeOvers{Pending: command.TakeOver{ID: "abc"}}
	replaced := command.TakeOvers{Pending: command.TakeOver{ID: "def"}, Revoked: []string{"abc"}}
	givenBack := command.TakeOvers{Revoked: []string{"abc"}}
	done := pending.Completed(5)
	moved := fork(first, 5, successor)

	for _, c := range []struct {
		name         string
		takeOvers    command.TakeOvers
		main, server wal.History
		facts        Server
		want         Verdict
	}{
		{"the primary", never, first, first, Server{}, Follow},

		{"pending: the successor", pending, first, moved, Server{Completeness: Incomplete}, Follow},
		{"pending: its promoted standby", pending, first, fork(moved, 6, promoted), Server{}, Follow},
		{"pending: the old primary", pending, first, first, Server{AtLastAddress: true}, Fenced},
		{"pending: a standby with the successor's numbers", pending, first, fork(first, 5, promoted), Server{}, Fenced},
		{"pending: a restore point that quotes the ID", pending, first, fork(first, 5, `at restore point "x, take-over abc,"`), Server{}, Fenced},
		{"pending: another restore", pending, first, fork(first, 6, inPlace), Server{}, Fenced},
		{"a replaced successor", replaced, first, moved, Server{}, Revoked},
		{"a successor that was given up", givenBack, first, moved, Server{Completeness: Complete}, Revoked},
		{"the primary, given back", givenBack, first, first, Server{}, Follow},

		{"afterwards: the successor", done, moved, moved, Server{}, Follow},
		{"afterwards: its promoted standby", done, moved, fork(moved, 6, promoted), Server{}, Follow},
		{"afterwards: the old primary", done, moved, first, Server{AtLastAddress: true}, NeedsNewHistory},
		{"afterwards: a standby of the old primary", done, moved, fork(first, 6, promoted), Server{}, NeedsNewHistory},
		{"afterwards: one with the successor's numbers", done, moved, fork(first, 5, promoted), Server{}, NeedsNewHistory},
		{"afterwards: an earlier restore", done, moved, fork(first, 4, inPlace), Server{}, NeedsAttach},
		{"afterwards: a later restore", done, moved, fork(first, 6, inPlace), Server{}, Follow},

		{"a promoted standby", never, first, fork(first, 2, promoted), Server{Completeness: Incomplete}, Follow},
		{"in place, with a target", never, first, fork(first, 2, inPlace), Server{Completeness: Incomplete}, Follow},
		{"in place, complete", never, first, fork(first, 2, inPlaceLatest), Server{Completeness: Complete}, Follow},
		{"in place, incomplete", never, first, fork(first, 2, inPlaceLatest), Server{Completeness: Incomplete}, NeedsAttach},
		{"in place, beside a silent node", never, first, fork(first, 2, inPlaceLatest), Server{}, NeedsAttach},
		{"in place, followed before", never, fork(first, 2, inPlace), fork(first, 3, inPlace), Server{Superseded: true}, NeedsNewHistory},
		{"at the address, with a target", never, first, fork(first, 2, plain), Server{AtLastAddress: true}, Follow},
		{"at the address, complete", never, first, fork(first, 2, plainLatest), Server{AtLastAddress: true, Completeness: Complete}, Follow},
		{"at the address, incomplete", never, first, fork(first, 2, plainLatest), Server{AtLastAddress: true, Completeness: Incomplete}, NeedsAttach},

		{"a rehearsal", never, first, fork(first, 2, plainLatest), Server{Completeness: Complete}, NeedsAttach},
		{"a promoted standby of a rehearsal", never, first, fork(fork(first, 2, plain), 3, promoted), Server{}, NeedsAttach},
		{"a clone", never, first, fork(first, 2, cloned), Server{AtLastAddress: true}, NeedsNewHistory},
	} {
		c.facts.Descent = Trace(c.main, c.server)
		if got, reason := Decide(c.takeOvers, c.facts); got != c.want || (reason == "") != (got == Follow) {
			t.Errorf("%s: verdict %d (%s), want %d", c.name, got, reason, c.want)
		}
	}
}

func TestHistoriesPartAtTheEarlierFork(t *testing.T) {
	early, late := fork(first, 2, inPlace), fork(first, 3, promoted)
	late.Parents[0].Switch += 0x100
	for _, pair := range [][2]wal.History{{early, late}, {late, early}, {first, early}, {early, first}} {
		if got := Trace(pair[0], pair[1]).Parting; got != 0x500 {
			t.Errorf("%v and %v part at %s", pair[0], pair[1], got)
		}
	}
}
