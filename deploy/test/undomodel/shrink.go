package undomodel

import "slices"

// Shrink removes statements from a failing history until none can go. fails runs histories that share their recoveries,
// and says which of them fail.
func Shrink(h History, fails func([]History) []bool) History {
	for {
		all := h.positions()
		var candidates []History
		for _, at := range all {
			candidates = append(candidates, h.without(at))
		}
		// Try the statements that can go one by one together: the first, the first two, and so on.
		var removable []position
		var combined []History
		for i, failed := range fails(candidates) {
			if failed {
				removable = append(removable, all[i])
				combined = append(combined, h.without(removable...))
			}
		}
		if len(combined) == 0 {
			return h
		}
		h = combined[0]
		for i, failed := range fails(combined[1:]) {
			if failed {
				h = combined[i+1]
			}
		}
	}
}

type position struct{ step, statement int }

func (h History) positions() (all []position) {
	for i, step := range h {
		for j := range step.Statements {
			all = append(all, position{i, j})
		}
	}
	return all
}

// without returns a copy of a history without the statements at some positions, which are in ascending order.
func (h History) without(removed ...position) History {
	h = slices.Clone(h)
	for _, at := range slices.Backward(removed) {
		step := &h[at.step]
		step.Statements = slices.Delete(slices.Clone(step.Statements), at.statement, at.statement+1)
	}
	return h
}
