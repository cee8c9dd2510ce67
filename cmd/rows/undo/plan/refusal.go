package plan

import (
	"fmt"

	"everpage/cmd/internal/hint"
	"everpage/cmd/rows/undo/report"
	"everpage/pageapi/pgcatalog"
)

// This file words the errors for what cannot be undone exactly. Each ends with a command that recovers the data in
// another way.

// Refusal is an error whose message ends with a command, to which the caller may append flags. After Plan.Refuse, that
// command is "everpage rescue".
type Refusal struct{ error }

// Refusef formats a Refusal.
func Refusef(format string, args ...any) error { return Refusal{fmt.Errorf(format, args...)} }

// Subject names the transactions for a message, such as "transactions 750, 752".
func (p *Plan) Subject() string { return report.Describe(p.Outline.XIDs()) }

// Refuse returns the error for a batch that cannot be undone exactly.
func (p *Plan) Refuse(b *Batch, format string, args ...any) error {
	return Refusef("cannot undo %s: %s; this recovers the table as it was: %s",
		p.Subject(), fmt.Sprintf(format, args...), b.RescueCommand())
}

// RescueCommand returns the command that recovers the table as it was before the transactions.
func (b *Batch) RescueCommand() string {
	name := pgcatalog.RelName{Database: b.Table.Database}.String() + "." + b.formerName
	return fmt.Sprintf("everpage rescue --table %s --xid %d --before --file rescued.sql", hint.QuoteName(name), b.rescueXID)
}
