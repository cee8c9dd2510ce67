package sortorder

import (
	"fmt"
	"slices"
	"strings"

	"github.com/jackc/pgx/v5"

	"everpage/wal/pg"
)

// Findings are the verdicts on the collations of a copy, database by database.
type Findings []Finding

// Verdict returns the worst one.
func (list Findings) Verdict() (worst Verdict) {
	for _, f := range list {
		worst = max(worst, f.Verdict)
	}
	return worst
}

func (v Verdict) String() string {
	switch v {
	case OrderDiffers:
		return "this machine sorts text differently from the source"
	case VersionsDiffer:
		return "this machine may sort text differently from the source"
	case CannotTell:
		return "cannot tell whether this machine sorts text as the source does"
	}
	return "this machine is not known to sort text differently from the source"
}

// Reasons lists each reason once.
func (list Findings) Reasons() string {
	var reasons []string
	for _, f := range list {
		if f.Reason != "" && !slices.Contains(reasons, f.Reason) {
			reasons = append(reasons, f.Reason)
		}
	}
	return strings.Join(reasons, "; ")
}

// Summary is the verdict with its reasons. It is empty for NoDifference.
func (list Findings) Summary() string {
	if list.Verdict() == NoDifference {
		return ""
	}
	return fmt.Sprintf("%s: %s", list.Verdict(), list.Reasons())
}

// Remedy is the advice for a machine on which no copy has been made yet.
const Remedy = "run restores, clones and branches on a machine with the source's C library, ICU and locales, or run the REINDEX that each of them names"

// Step is SQL to run in a database, one statement at a time.
type Step struct {
	Database   string   `json:"database"`
	Statements []string `json:"statements"`
	Tables     []string `json:"tables,omitempty"` // whose rows the last statement moves to the right partitions
}

// Steps returns what makes a writable copy right on this machine.
func (list Findings) Steps() (steps []Step) {
	for _, f := range list {
		if f.Verdict == NoDifference || f.Database == "" {
			continue
		}
		database := pg.Text(f.Database)
		if len(steps) == 0 || steps[len(steps)-1].Database != database {
			steps = append(steps, Step{Database: database, Statements: []string{"REINDEX DATABASE " + identifier(database)}})
		}
		if refresh := f.refresh(); refresh != "" {
			last := &steps[len(steps)-1]
			last.Statements = append(last.Statements, pg.Text(refresh))
		}
	}
	for i := range steps {
		steps[i].addTables(list)
	}
	return steps
}

// refresh returns the statement that records this machine's version. PostgreSQL refuses it if either version is missing.
func (f Finding) refresh() string {
	switch {
	case f.Borrowed, f.Version == "", f.local.Version == "", f.Version == f.local.Version:
		return ""
	case f.OID == DefaultCollation:
		return "ALTER DATABASE " + identifier(f.Database) + " REFRESH COLLATION VERSION"
	}
	return "ALTER COLLATION " + f.Name + " REFRESH VERSION"
}

func identifier(name string) string { return pgx.Identifier{name}.Sanitize() }
