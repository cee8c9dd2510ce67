package fsm

import "slices"

// sourceWatches has a channel for each source that somebody watches, by ID.
type sourceWatches map[string]chan struct{}

func (w sourceWatches) watch(id string) <-chan struct{} {
	if w[id] == nil {
		w[id] = make(chan struct{})
	}
	return w[id]
}

// wake closes and removes the channels of the sources whose view has changed.
func (w sourceWatches) wake(before, after *State) {
	for id, changed := range w {
		if !sameFor(id, before, after) {
			close(changed)
			delete(w, id)
		}
	}
}

// sameFor reports whether two states give a source the same view, apart from Index and the next numbers.
func sameFor(id string, a, b *State) bool {
	i, j := a.sourceIndex(id), b.sourceIndex(id)
	return i >= 0 && j >= 0 && a.Sources[i] == b.Sources[j] && a.ID == b.ID && a.Format == b.Format && a.Replicas == b.Replicas &&
		a.Security.Secrets == b.Security.Secrets && slices.Equal(a.Nodes, b.Nodes)
}
