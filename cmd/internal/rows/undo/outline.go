package undo

import (
	"context"

	"everpage/cmd/internal/rows/rowchange"
	"everpage/pageapi"
)

// Outline is the part of a plan that needs no clone.
type Outline struct {
	Source *rowchange.Source
	Now    pageapi.Position
	Set    *rowchange.Set
}

// NewOutline starts a plan.
func NewOutline(_ context.Context, source *rowchange.Source, now pageapi.Position, set *rowchange.Set) (*Outline, error) {
	now.LSN = max(now.LSN, set.Last().End)
	return &Outline{source, now, set}, nil
}
