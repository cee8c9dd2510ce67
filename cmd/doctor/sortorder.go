package doctor

import "everpage/cmd/compute/sortorder"

// sortsByLibrary reports whether the source has a collation whose order depends on the machine.
func sortsByLibrary(r *Report) bool { return len(r.SortOrder) > 0 }

func sortOrder(r *Report) []Fault {
	verdict := r.SortOrder.Verdict()
	if !verdict.Differs() {
		return nil
	}
	return []Fault{{Fault: verdict.String(), Cause: r.SortOrder.Reasons(), Cure: r.SortOrder.Remedy(), warning: true}}
}

func sortOrderUnchecked(r *Report) []string {
	if r.SortOrder.Verdict() != sortorder.CannotTell {
		return nil
	}
	return []string{r.SortOrder.Reasons()}
}
