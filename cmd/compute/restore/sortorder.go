package restore

import (
	"context"
	"fmt"

	"everpage/cmd/compute/clone"
	"everpage/cmd/compute/sortorder"
	"everpage/pageapi"
	"everpage/pageapi/datadir"
)

// AllowSortOrderFlag is the flag of Request.AllowSortOrder.
const AllowSortOrderFlag = "allow-different-sort-order"

// SortWarning is what restore says unless it has found no difference.
type SortWarning struct {
	Verdict string           `json:"verdict"`
	Message string           `json:"message"`
	Steps   []sortorder.Step `json:"steps,omitempty"`

	findings sortorder.Findings
}

var verdictNames = map[sortorder.Verdict]string{
	sortorder.CannotTell:     "cannot_tell",
	sortorder.VersionsDiffer: "versions_differ",
	sortorder.OrderDiffers:   "order_differs",
}

// checkSortOrder sets r.sortWarning. It refuses a copy that is meant for production and provably has another order,
// and one whose affected indexes it cannot all find.
func (r *Restore) checkSortOrder(ctx context.Context, src *pageapi.Snapshot) (err error) {
	if r.Standby { // it starts at a checkpoint, but also gets the indexes that were created since
		short, cancel := context.WithTimeout(ctx, r.Timeout)
		defer cancel()
		if src, err = r.Client.Snapshot(short, pageapi.Position{Branch: r.lineage}); err != nil {
			return err
		}
	}
	findings := clone.Sorter(src.Major()).Examine(ctx, src, src.LSN())
	verdict := findings.Verdict()
	if verdict == sortorder.NoDifference {
		return nil
	}
	if r.marksUnsorted() && verdict.Differs() && findings.Incomplete() {
		return fmt.Errorf("%s.\nNot all affected indexes can be marked invalid. Try again, or restore on a machine with the source's C library and ICU",
			findings.Summary())
	}
	effect := "A server with another order misses rows and accepts duplicate keys until its indexes are rebuilt"
	if r.Standby {
		effect = "A standby with another order misses rows, and its indexes can be rebuilt only after its promotion"
	}
	if r.marksUnsorted() && len(findings.Unsorted()) > 0 {
		effect = "The affected indexes are invalid until they are rebuilt: " + sortorder.EffectOfMarks
	}
	if r.InPlace && verdict != sortorder.OrderDiffers { // otherwise the next trial shows the change
		effect += `. So do clones of the time before that, and once the cluster follows this server, they and "doctor" may give no warning`
	}
	message := findings.Summary() + ". " + effect
	if verdict == sortorder.OrderDiffers && (r.InPlace || r.Standby) && !r.AllowSortOrder {
		return fmt.Errorf("%s.\nRestore on a machine with the source's C library and ICU, or add --%s, which prints the REINDEX commands", message, AllowSortOrderFlag)
	}
	r.sortWarning = &SortWarning{verdictNames[verdict], message, findings.Steps(), findings}
	return nil
}

// marksUnsorted reports whether the directory may differ from the history. One that replaces or follows the primary may not.
func (r *Restore) marksUnsorted() bool { return !r.InPlace && !r.Standby }

// distrustOrder keeps the server's queries from relying on an order that this machine may not have.
func (r *Restore) distrustOrder(o *datadir.Options) {
	if r.sortWarning == nil || !r.marksUnsorted() {
		return
	}
	o.Unsorted = r.sortWarning.findings.Unsorted()
	if !r.sortWarning.findings.Misplaced() {
		return
	}
	o.Overrides = func(map[string]string) (overrides []datadir.Override) {
		for _, name := range sortorder.TrustBounds {
			overrides = append(overrides, datadir.Override{Name: name, Value: "off", Reason: "rows may be in the wrong range partitions"})
		}
		return overrides
	}
}
