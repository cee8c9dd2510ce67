package apply

import (
	"time"

	"everpage/cmd/rows/undo/report"
)

// Options say what becomes of conflicts, what a report lists, and how the destination relates to the history.
// One plan serves any of them.
type Options struct {
	Merge         bool   // also revert the rows in which later updates changed only other columns
	SkipConflicts bool   // leave rows in conflict alone, instead of failing
	RefuseCasts   bool   // fail instead of writing values that no witness of a migration has confirmed
	SettingsOf    string // the role under whose settings values are computed; empty for the connecting one

	WholeRows bool           // a row in which Merge would leave more than stamps is a conflict; for --skip-transactions
	Staying   report.Staying // the selected transactions that --skip-transactions has left out of the plan

	Limit    int // how many conflicts and merged rows a report lists; negative for all
	Examples int // unless 0, how many of those it lists for one table and reason

	Forked bool          // the destination is a copy that shares the history only up to Outline.Now
	Stale  string        // why the history may lack the destination's later work, and where it ends; empty if it is current
	Wait   time.Duration // how long Apply waits for the history to receive a commit of the destination
}
