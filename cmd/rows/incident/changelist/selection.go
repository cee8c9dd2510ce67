package changelist

import (
	"context"
	"fmt"
	"strings"

	"everpage/cmd/internal/hint"
	"everpage/cmd/rows/change/rowchange"
	"everpage/pageapi"
	"everpage/wal/pg"
)

// This file writes a choice of transactions as the flags of a suggested command. It has three forms: a code (code.go),
// a list of transaction IDs, or a span of LSNs with filters.

// Selection is the flags by which undo and changes select transactions. Episode takes precedence over the others.
type Selection struct {
	Episode  string             `json:"episode,omitempty"` // a Code
	XIDs     []pg.TransactionID `json:"xids,omitempty"`
	From     pg.LSN             `json:"from_lsn,omitempty"`
	To       pg.LSN             `json:"to_lsn,omitempty"`
	Touching []string           `json:"touching,omitempty"` // tables that the transactions wrote
	Kinds    []string           `json:"kinds,omitempty"`    // insert, update or delete
	Matching string             `json:"matching,omitempty"` // an SQL condition on the written rows
	Database string             `json:"database,omitempty"` // of the tables
}

// Exactness tells whether a set of transactions that a search has found may include intended work.
type Exactness int

// The values of Exactness.
const (
	Exact Exactness = iota
	Inexact
)

// InexactNote accompanies the rows and the undo of an Inexact selection.
const InexactNote = "the selection may be inexact, because other work looks like some of its transactions; check its rows"

// SelectionOf returns a short selection of exactly the transactions of a set.
//
// It always has their IDs. For more than a few, or to pass on that it is inexact, it also has a code, unless an older release
// ingested a member and so did not record what a code needs.
func SelectionOf(ctx context.Context, pages *pageapi.Client, set *rowchange.Set, exactness Exactness) (s Selection, _ error) {
	const maxListed = 4
	for _, t := range set.Transactions {
		s.XIDs = append(s.XIDs, t.XID)
	}
	if len(s.XIDs) <= maxListed && exactness == Exact {
		return s, nil
	}
	code, ok, err := codeOf(ctx, pages, set)
	if err == nil && ok {
		code.Exactness = exactness
		s.Episode = code.String()
	}
	return s, err
}

// String returns the flags, quoted for a shell.
func (s Selection) String() string {
	if s.Episode != "" {
		return "--episode " + s.Episode
	}
	if len(s.XIDs) > 0 {
		return "--xid " + strings.ReplaceAll(strings.Trim(fmt.Sprint(s.XIDs), "[]"), " ", ",")
	}
	flags := fmt.Sprintf("--from %s --to %s", s.From, s.To)
	for _, table := range s.Touching {
		flags += " --touching " + hint.QuoteName(table)
	}
	for _, kind := range s.Kinds {
		flags += " --kind " + kind
	}
	if s.Matching != "" {
		flags += " --matching " + hint.Quote(s.Matching)
	}
	if s.Database != "" && len(s.Touching) > 0 {
		flags += " --database " + hint.Quote(s.Database)
	}
	return flags
}
