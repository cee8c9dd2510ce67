package rowchange

import (
	"cmp"
	"slices"
	"sync"

	"everpage/pageapi/pgcatalog"
	"everpage/wal/pg"
)

// This file defines how a caller names transactions, and the set that Select returns.

// Selection names committed transactions, either by XIDs or by what they did in a span.
type Selection struct {
	// XIDs may include subtransactions. If there are any, Branch is as in Find, and the other fields must be zero.
	XIDs     []pg.TransactionID
	Branch   uint32
	From, To pg.LSN // the commit record ends in (From, To]
	// Touching selects the transactions that changed rows of any of these tables, as in Source.Transactions.
	Touching []pgcatalog.RelName
	// Kinds narrows that to some of "insert", "update", "delete", "truncate" and "drop". The last two need no Touching;
	// "drop" then stands for an object of any kind.
	Kinds []string
	// Matching narrows it to changes whose old or new row satisfies an SQL condition, which is in UTF-8.
	Matching string
}

// Set is committed transactions of one lineage. It must not be modified after its first use.
type Set struct {
	Branch       uint32
	Transactions []*Transaction // in commit order
	Notes        []string       // about the selection

	once  sync.Once
	byXID map[pg.TransactionID]*Transaction
}

// Of returns the member that has an xid or a subtransaction with it, or nil.
func (s *Set) Of(xid pg.TransactionID) *Transaction {
	s.once.Do(func() {
		s.byXID = make(map[pg.TransactionID]*Transaction, len(s.Transactions))
		for _, t := range s.Transactions {
			s.byXID[t.XID] = t
			for _, sub := range t.Subtransactions {
				s.byXID[sub] = t
			}
		}
	})
	return s.byXID[xid]
}

// Contains reports whether an xid is that of a member or of one of its subtransactions.
func (s *Set) Contains(xid pg.TransactionID) bool { return s.Of(xid) != nil }

// First returns the member that committed first. The set must not be empty.
func (s *Set) First() *Transaction { return s.Transactions[0] }

// Last returns the member that committed last. The set must not be empty.
func (s *Set) Last() *Transaction { return s.Transactions[len(s.Transactions)-1] }

func inCommitOrder(transactions []*Transaction) []*Transaction {
	slices.SortFunc(transactions, func(a, b *Transaction) int { return cmp.Compare(a.End, b.End) })
	return slices.CompactFunc(transactions, func(a, b *Transaction) bool { return a.End == b.End })
}
