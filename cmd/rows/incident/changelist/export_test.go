package changelist

import (
	"everpage/cmd/rows/change/rowout"
	"everpage/cmd/rows/incident/episode"
)

// NewNeighborhood serves the tests with a node, which imports this package.
func NewNeighborhood(a *Advisor, span rowout.Span) episode.Neighborhood {
	return newHistory(a, newList(span))
}
