package apply

import (
	"fmt"

	"github.com/jackc/pgx/v5"

	"everpage/cmd/rows/undo/plan"
	"everpage/cmd/rows/undo/report"
)

// This file concerns a database that was dropped and created again. Its objects and rows return like those of dropped
// tables. What remains are the grants and settings of the database itself.

// refuseWiderDatabaseAccess fails if PUBLIC may connect to the new database, but could not connect to the dropped one. The
// restored rows could otherwise get more readers than they had.
func (p *Program) refuseWiderDatabaseAccess() string {
	// The plan has this property only for a dropped database to which PUBLIC could not connect.
	if len(p.plan.Properties.Of(plan.PropertyPrivate)) == 0 {
		return ""
	}
	return failIf("has_database_privilege('public', current_database(), 'CONNECT')",
		"every role may connect to this database, unlike to the dropped one",
		fmt.Sprintf("Run REVOKE CONNECT ON DATABASE %s FROM PUBLIC, and try again. The undo restores the other grants.", pgx.Identifier{p.plan.Database}.Sanitize()))
}

// restoreDatabaseProperties adds the grants and settings that a successor lacks to the program.
func (p *Program) restoreDatabaseProperties(db database) error {
	if p.undoneAsAWhole() { // an earlier undo restored them, so what is missing has been removed since
		return nil
	}
	for _, lost := range p.plan.Properties.Of(plan.PropertyGrant, plan.PropertySetting) {
		// Present is an SQL condition. The program tests it again, since a script may run much later.
		present, err := db.holds(lost.Present)
		switch {
		case err != nil:
			return err
		case present:
		case p.plan.HasTableFilter():
			p.omitted = append(p.omitted, report.LeftOut{Object: lost.Label, Reason: report.NotSelected})
		default:
			p.ddlAfterRows += "IF (" + lost.Present + ") IS NOT TRUE THEN\n" + lost.Statement(p.plan.Database) + ";\nEND IF;\n"
			p.restoredProperties = append(p.restoredProperties, lost.Label)
		}
	}
	return nil
}
