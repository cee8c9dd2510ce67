// Package succession decides which server may succeed a source's primary. All its functions are pure.
//
// [Decide] says whether the nodes follow a server by themselves, and [Assess] whether a take-over could lose commits.
// docs/internals/primary.md has the protocol.
package succession

import (
	"strings"

	"everpage/pageapi/datadir"
	"everpage/wal"
	"everpage/wal/pg"
)

// Maker is what started a timeline.
type Maker int

const (
	Promotion      Maker = iota // PostgreSQL, at the end of any recovery
	InPlaceRestore              // restore --in-place
	Restore                     // any other restore
	Clone                       // a clone or a branch
)

// Fork is one timeline switch in a history. Equal forks are taken for the same event. The numbers alone would not do,
// because a standby that is promoted at the end of the WAL can choose those of a restore.
type Fork struct {
	From, To pg.TimelineID
	LSN      pg.LSN
	Maker    Maker
	datadir.Purpose
}

// Forks lists the forks of a history, oldest first.
func Forks(h wal.History) []Fork {
	forks := make([]Fork, len(h.Parents))
	for i, e := range h.Parents {
		f := Fork{From: e.Timeline, To: h.Timeline, LSN: e.Switch, Maker: makerOf(e.Reason)}
		if i+1 < len(h.Parents) {
			f.To = h.Parents[i+1].Timeline
		}
		if f.Maker != Promotion { // the reason of a promotion can quote the name of a restore point
			f.Purpose = datadir.ParsePurpose(e.Reason)
		}
		forks[i] = f
	}
	return forks
}

func makerOf(reason string) Maker {
	switch {
	case strings.HasPrefix(reason, "restored in place by everpage"):
		return InPlaceRestore
	case strings.HasPrefix(reason, "restored by everpage"):
		return Restore
	case strings.HasPrefix(reason, "cloned by everpage"), strings.HasPrefix(reason, "branched by everpage"):
		return Clone
	}
	return Promotion
}

// Descent relates the history of a server to that of main.
type Descent struct {
	// Parting is the LSN up to which the two have the same WAL. It is 0 if the server is on main's own timeline.
	Parting pg.LSN
	// Continues is set if the server's history contains main's timeline.
	Continues bool
	// Copy is the last fork after Parting that Everpage made, or nil. A promoted standby of a copy counts as that copy.
	Copy *Fork
	// CopyHistory is the history of the timeline that Copy started.
	CopyHistory wal.History
}

// Trace compares the history of a server with that of main.
func Trace(main, server wal.History) Descent {
	ours, theirs := Forks(main), Forks(server)
	shared := 0
	for shared < min(len(ours), len(theirs)) && ours[shared] == theirs[shared] {
		shared++
	}
	d := Descent{Continues: shared == len(ours) && server.Member(main.Timeline)}
	for _, rest := range [][]Fork{ours[shared:], theirs[shared:]} {
		if len(rest) > 0 && (d.Parting == 0 || rest[0].LSN < d.Parting) {
			d.Parting = rest[0].LSN
		}
	}
	for i := shared; i < len(theirs); i++ {
		if theirs[i].Maker != Promotion {
			d.Copy = &theirs[i]
			d.CopyHistory = wal.History{Timeline: theirs[i].To, Parents: server.Parents[:i+1]}
		}
	}
	return d
}

// IsMain reports whether the server is on main's own timeline.
func (d Descent) IsMain() bool { return d.Continues && d.Parting == 0 }

// TakeOver returns the ID of the take-over that made the server, unless main already descends from that.
func (d Descent) TakeOver() string {
	if d.Copy == nil {
		return ""
	}
	return d.Copy.TakeOver
}
