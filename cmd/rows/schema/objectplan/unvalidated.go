package objectplan

import (
	"everpage/cmd/internal/session"
	"everpage/cmd/rows/schema/notvalid"
	"everpage/cmd/rows/sqlscript"
)

// This file finds the check constraints that stand in the way of a returning column, partition or inheritance child: those
// of its table and that table's ancestors which were NOT VALID when the object was lost. Its rows may violate them. They
// are suspended from the object's creation until it is filled and attached; see package notvalid.

// afterFilling has the statements that add the constraints again.
const afterFilling sqlscript.Pending = "everpage.after_filling"

// suspension is the block that drops one constraint, and adds its definition to afterFilling. It is a template for SQL's
// format(), which the source fills with the table, the constraint's name and OID, and the OIDs of its validated copies.
var suspension = "BEGIN\n" + notvalid.Suspend(notvalid.Check{Table: "%1$s", Name: "%2$I", OID: "%3$L", Validated: "%4$L"}, afterFilling) + "END"

// suspensionDetails is a branch of detailsQuery, which lists facts about a lost object (classid, objid). It yields a fact
// named suspension, with that block, for each NOT VALID check k that the object's table or an ancestor defines. validated
// has the inherited constraints of that name that were valid, and must become so again.
var suspensionDetails = `
	UNION ALL
	SELECT 'suspension', true, format(` + session.Literal(suspension) + `, conrelid::regclass, conname, k.oid, validated), ''
	FROM (
	    WITH RECURSIVE ancestor (id) AS (SELECT objid UNION SELECT inhparent FROM ancestor JOIN pg_inherits ON inhrelid = id)
	    TABLE ancestor) ancestor
	JOIN pg_constraint k ON conrelid = id
	CROSS JOIN LATERAL (
	    SELECT ARRAY(SELECT oid FROM pg_constraint WHERE conname = k.conname AND convalidated AND coninhcount > 0)) copies (validated)
	WHERE classid = 'pg_class'::regclass AND contype = 'c' AND conislocal AND NOT convalidated`

// resumeSuspended adds the constraints again. Unlike a piece, it cannot be left out if it fails.
var resumeSuspended = sqlscript.Do("BEGIN\n"+afterFilling.Run()+"END") + ";\n"
