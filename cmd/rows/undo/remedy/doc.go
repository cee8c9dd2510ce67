// Package remedy runs an undo as often as it takes to get past its conflicts. It has no SQL and no rules about rows: each
// answer comes from a run of packages plan and apply, with other options or other transactions.
//
// An undo reverts selected transactions. Package plan reads what they did from the history, which is the WAL and the
// pages that Everpage keeps. Package apply carries that plan out at the destination, the user's database, or rehearses
// it on a clone, a temporary server. A conflict is a row that cannot be reverted without harm to later work. Unless it
// is skipped, the run is blocked: it writes nothing, and the command refuses. A transaction stays if it is not undone.
//
// A Request is an undo as a command line describes it. A Runner turns that into an Outcome. Two things take several runs:
//
//   - Request.SkipTransactions. After a run with conflicts, package blocking names the transactions that must stay. They
//     leave the selection, and the next round plans the others anew. The round that succeeds is therefore an ordinary
//     undo, and its script and its mark know only the transactions that remain.
//   - Offers, which are the commands that a refusal prints. The blocked run has judged its rows under other options too,
//     and the offers follow from those variants. Only a remedy that changes the plan, such as --empty-new-tables, takes a
//     trial, and only if no variant resolves all conflicts.
//
// # Example
//
// Transactions 750 and 751 each added a revision and pointed a page to it. Later, an indexer stamped the page of 750, and
// an author pointed the page of 751 to yet another revision. The undo has two conflicts, and as a merge it has one:
//
//	--merge --skip-transactions  undoes 750                           offered
//	--merge --skip-conflicts     undoes 750, and the revision of 751  offered, with a warning
package remedy
