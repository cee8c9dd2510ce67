package apply

import (
	"everpage/cmd/internal/session"
	"everpage/cmd/rows/sqlscript"
)

// This file defines the reasons that a report gives for a row.

// reasonCode classifies why a row is in conflict, or had to be merged. The values appear in JSON output.
type reasonCode string

const (
	codeUpdated       reasonCode = "updated"        // another transaction wrote the row
	codeGone          reasonCode = "gone"           // the row was deleted, or cannot be found under its key
	codeReplaced      reasonCode = "replaced"       // the row that replaced it has been deleted
	codeUnseen        reasonCode = "unseen"         // the row was written after the history's end
	codeUnidentified  reasonCode = "unidentified"   // the history does not show which row it has become
	codeMisfit        reasonCode = "misfit"         // the old row does not fit today's table
	codeDuplicate     reasonCode = "duplicate"      // it would violate a unique or exclusion constraint, or is back without a key
	codeMissingParent reasonCode = "missing_parent" // it would refer to no row
	codeReferenced    reasonCode = "referenced"     // it would leave other rows without their parent
	codeReusedKey     reasonCode = "reused_key"     // its key or its parent's now stands for another row
	codeMigration     reasonCode = "migration"      // it is a migration record, and would not match the schema
)

// reason is a code with a message for people. The temporary tables hold it as an array of those two texts.
type reason struct {
	code    reasonCode
	message string
}

// The parts of the column reason in conflictsTable.
const (
	reasonCodeColumn    = "reason[1]"
	reasonMessageColumn = "reason[2]"
)

var (
	updatedReason      = reason{codeUpdated, "a later transaction updated the row"}
	restatedReason     = reason{codeUpdated, "a later transaction wrote the row again with the same values"}
	reliedOnReason     = reason{codeUpdated, "an undo of other transactions relies on this change; select those too"}
	replacedReason     = reason{codeReplaced, "a later transaction deleted the row that replaced it; if that was a cleanup, select it too"}
	unidentifiedReason = reason{codeUnidentified, "a later transaction moved or copied the row, and the history does not show which row it is now"}
	equalRowReason     = reason{codeDuplicate, "the table has no key, and a later transaction wrote an equal row"}
	onceEqualRowReason = reason{codeDuplicate, "the table has no key, and a later transaction inserted an equal row, which has been changed since"}
	replacementReason  = reason{codeReusedKey, "it took the key of a row that is in conflict"}
	coupledReason      = reason{codeUnidentified, "rows got other keys or moved between partitions, and undoing only some inserts and deletes could lose or duplicate them"}
)

func misfitReason(detail string) reason {
	return reason{codeMisfit, "the old row does not fit: " + detail}
}

func duplicateReason(index string) reason {
	return reason{codeDuplicate, "another row is in the way in index " + index}
}

func missingParentReason(foreignKey string) reason {
	return reason{codeMissingParent, "the row that it refers to by foreign key " + foreignKey + " does not exist"}
}

func rejectedParentReason(foreignKey string) reason {
	return reason{codeMissingParent, "the row that it referred to by foreign key " + foreignKey + " is in conflict"}
}

func referencedReason(foreignKey string) reason {
	return reason{codeReferenced, "a row refers to it by foreign key " + foreignKey}
}

func newerChildReason(foreignKey string) reason {
	return reason{codeReusedKey, "a newer row refers to its reused key by foreign key " + foreignKey}
}

func parentKeyTakenReason(foreignKey string) reason {
	return reason{codeReusedKey, "another row has taken the key of the row that it referred to by foreign key " + foreignKey}
}

// goneReason is for a row that the table no longer has. Without a key, an updated row cannot be found either.
func (s *step) goneReason() reason {
	if !s.hasKey() {
		return reason{codeGone, "a later transaction deleted or updated the row"}
	}
	return reason{codeGone, "a later transaction deleted the row or changed its key"}
}

// sql returns the reason as an expression.
func (r reason) sql() string { return r.code.withMessage(session.Literal(r.message)) }

// text returns the reason as a value for COPY.
func (r reason) text() []byte {
	return sqlscript.ArrayText([][]byte{[]byte(r.code), []byte(r.message)})
}

// withMessage returns an expression for a reason whose message is an expression.
func (c reasonCode) withMessage(message string) string {
	return "ARRAY['" + string(c) + "', " + message + "]::pg_catalog.text[]"
}

// isEntryCode tests whether an entry of conflictsTable has the code.
func (c reasonCode) isEntryCode() string { return reasonCodeColumn + " = '" + string(c) + "'" }
