package plan

import (
	"everpage/pageapi/pgcatalog"
)

// Options say what is undone. Those that only concern a run, such as the treatment of conflicts, are apply.Options.
type Options struct {
	Tables    []pgcatalog.RelName // empty for all
	Where     string              // a condition on a row before or after the transactions, in UTF-8
	Related   bool                // add the rows that depend on the selected ones, and the parents that they need
	AddBack   []string            // TABLE.COLUMN of counters, to which a merge adds the difference back
	TrustKeys bool                // where the history cannot tell, a row is the one that had its key

	RevertDefinitions bool // also revert the definitions that the transactions replaced, such as those of functions
	EmptyNewTables    bool // also delete the rows that were inserted into the tables that the transactions created

	Bin      string                  // where pg_dump is looked for first
	Progress func(done, total int64) // of the pages to read; may be nil
}
