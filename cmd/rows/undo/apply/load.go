package apply

import (
	"bytes"
	"io"

	"everpage/cmd/rows/sqlscript"
)

// This file begins the program's transaction, and copies the plan's rows into temporary tables. No table of the user is
// locked yet.

// The temporary tables that all steps share:
//
//   - conflictsTable has the rows that are merged or in conflict, with the other transaction (xid) and the names of the
//     columns that are not reverted.
//   - filesTable has the files of tables before the program rewrites them (rewrite.go).
//   - parentsTable has the keys of the parents that are locked (lockrows.go).
//   - namesTable has the enum labels and other names that staged values may contain (typenames.go).
const (
	conflictsTable = "pg_temp.everpage_conflicts"
	filesTable     = "pg_temp.everpage_files"
	parentsTable   = "pg_temp.everpage_parents"
	namesTable     = "pg_temp.everpage_names"
)

// sink receives the statements and rows of the program. It is a session on the destination, or a script.
type sink interface {
	exec(sql string) error
	copy(sql string, data io.Reader) error
}

// begin returns the statements that start the transaction, check that the server has the undone transactions, and turn
// triggers off.
func (p *Program) begin() string {
	checks := p.plan.Guard.SQL(p.plan.DatabaseOID, p.plan.Database) + p.refuseWiderDatabaseAccess()
	// The server should notice a client that was killed, and release the locks. Not every platform can.
	checks += `BEGIN
    SET LOCAL client_connection_check_interval = '1s';
EXCEPTION WHEN invalid_parameter_value THEN NULL;
END;
` + turnTriggersOff
	// Role is the one under whose settings values are computed. Pending has the settings of a dropped database, which
	// are restored only after the rows. All cursors are read to their end, hence cursor_tuple_fraction.
	return sqlscript.Begin(p.encoding, sqlscript.Settings{Role: p.options.SettingsOf, Pending: p.plan.Properties.Settings()}) + `;
SET LOCAL jit = off;
SET LOCAL cursor_tuple_fraction = 1;
SET LOCAL work_mem = '64MB';
SET CONSTRAINTS ALL IMMEDIATE;
` + block(checks)
}

// load starts the transaction with the statements of begin, and stages the rows.
func (p *Program) load(to sink, begin string) error {
	sql := begin + ";\n" +
		"CREATE TEMPORARY TABLE " + conflictsTable + " (step int, n bigint, merged boolean, reason text[], xid xid, unreverted text[]) ON COMMIT DROP;\n" +
		"CREATE TEMPORARY TABLE " + filesTable + " (rel oid, filenode oid, newer boolean) ON COMMIT DROP;\n" +
		"CREATE INDEX ON " + conflictsTable + " (step, n);\n" +
		"CREATE TEMPORARY TABLE " + namesTable + " (step int, catalog oid, oid oid, parent oid, name name) ON COMMIT DROP;\n" + createPrinters() +
		"CREATE TEMPORARY TABLE " + parentsTable + ` (key text COLLATE "C") ON COMMIT DROP`
	if err := to.exec(sql); err != nil {
		return err
	} else if err := p.stageLargeObjects(to); err != nil {
		return err
	}
	for _, s := range p.steps {
		if err := to.exec("CREATE TEMPORARY TABLE " + s.staged + " (" + s.stagingColumns() + ") ON COMMIT DROP"); err != nil {
			return err
		}
		if err := to.copy("COPY "+s.staged+" FROM stdin", s.stagedRows()); err != nil {
			return err
		}
		if len(s.formerNameRows) > 0 {
			if err := to.copy("COPY "+namesTable+" FROM stdin", bytes.NewReader(s.formerNameRows)); err != nil {
				return err
			}
		}
	}
	return nil
}
