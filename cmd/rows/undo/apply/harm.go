package apply

import (
	"fmt"
	"slices"
	"strings"

	"everpage/cmd/internal/session"
	"everpage/cmd/rows/schema/replication"
	"everpage/cmd/rows/sqlscript"
	"everpage/cmd/rows/undo/plan"
	"everpage/cmd/rows/undo/report"
)

// This file warns of writes that may do harm, although nothing shows that they do. It reads the planned rows after the
// conflicts have left them, so a rehearsal has the same warnings as the run that commits.

// Only so much of the rows is named in a warning.
const (
	namedRows       = 3
	namedColumns    = 4
	namedCharacters = 60
)

// readSubscriptions sets p.subscriptions. A clone runs no subscription, but has the same catalogs.
func (p *Program) readSubscriptions(db database) error {
	rows, err := session.Query(db.ctx, db.conn, replication.SubscribedQuery)
	if err != nil {
		return err
	}
	p.subscriptions = map[string][]string{}
	for _, row := range rows {
		table, subscription := row[0], row[1]
		p.subscriptions[table] = append(p.subscriptions[table], subscription)
	}
	return nil
}

// warnings returns those for a step that writes some rows.
func (s *step) warnings(db database, rows int64) ([]string, error) {
	warnings, err := s.conversionWarnings(db)
	if err != nil {
		return nil, err
	}
	if len(warnings) > 0 && s.program.options.RefuseCasts {
		return nil, fmt.Errorf("check that a later migration has only cast the values, and then add --accept casts\n%s",
			strings.Join(warnings, "\n"))
	}
	for _, subscription := range s.program.subscriptions[s.dest.oid] {
		warnings = append(warnings, fmt.Sprintf("the undo of %s writes %s of %s, which subscription %s feeds: the publisher does not get them, "+
			"and replication can stop on a duplicate key when its own rows are repaired; "+
			"if the changes came from the publisher, repair them only there, and take this undo back if it has run",
			s.program.plan.Subject(), report.CountRows(rows), s.tableName(), subscription))
	}
	return warnings, nil
}

// unconfirmedValues are the old values of one column that a migration may have treated differently, since no row that
// lived through it had them.
type unconfirmedValues struct {
	rows   sqlscript.Ranges // the numbers of staged rows
	reason string           // of the first such row
}

// findUnconfirmed reads the batch again, and returns the unconfirmed values by the destination's columns.
func (s *step) findUnconfirmed() (_ []unconfirmedValues, err error) {
	found := make([]unconfirmedValues, len(s.dest.columns))
	p := s.newProjection()
	for n := int64(1); n <= s.Rows; n++ {
		if p.row, err = p.in.Next(); err != nil {
			return nil, err
		}
		p.project()
		for i := range s.dest.columns {
			if p.marks[i]&plan.MarkDiffers == 0 {
				continue
			}
			doubt := s.missed(s.Conversion.Unconfirmed[p.oldValueIndex(&s.dest.columns[i])], p.row.ValidFrom, p.olds[i])
			if doubt == nil {
				continue
			}
			if found[i].reason == "" {
				found[i].reason = doubt.Reason
			}
			found[i].rows.Add(n)
		}
	}
	return found, nil
}

// conversionWarnings returns a warning for each column in which the step writes unconfirmed values.
func (s *step) conversionWarnings(db database) (warnings []string, _ error) {
	if len(s.Conversion.Unconfirmed) == 0 {
		return nil, nil
	}
	found, err := s.findUnconfirmed()
	if err != nil {
		return nil, err
	}
	for i, c := range s.dest.columns {
		if len(found[i].rows) == 0 {
			continue
		}
		writesColumn := "action = 'i'"
		if c.revertible() {
			writesColumn = anyOf(writesColumn, allOf("action = 'u'", field("revert")(c)))
		}
		condition := allOf(found[i].rows.Has("n"), writesColumn)
		counts, err := db.count(s.planned, condition)
		if err != nil {
			return nil, err
		}
		if counts[0] == 0 {
			continue
		}
		names, err := s.nameRows(db, condition, counts[0])
		if err != nil {
			return nil, err
		}
		warnings = append(warnings, fmt.Sprintf("old values return with only a cast in %s of %s (%s): %s; "+
			"if it did more than a cast, repeat that for these rows (writing them requires --accept casts)",
			report.CountRows(counts[0]), s.tableName(), names, found[i].reason))
	}
	return warnings, nil
}

// nameRows names the first of the planned rows that meet a condition, of which there are count. The result is like
// "id=1, id=2, id=3, and 7 more".
func (s *step) nameRows(db database, condition string, count int64) (string, error) {
	columns, values := s.identifyingColumns()
	var pairs []string
	for i, c := range columns[:min(len(columns), namedColumns)] {
		pairs = append(pairs, fmt.Sprintf("pg_catalog.concat(%s, coalesce(pg_catalog.left(%s, %d), 'NULL'))",
			session.Literal(c.name+"="), values[i], namedCharacters))
	}
	query := fmt.Sprintf("SELECT pg_catalog.array_to_string(%s, ' ') FROM (SELECT n FROM %s WHERE %s ORDER BY n LIMIT %d) p JOIN %s s USING (n) ORDER BY n",
		textArray(pairs), s.planned, condition, namedRows, s.staged)
	rows, err := session.Query(db.ctx, db.conn, query)
	if err != nil {
		return "", err
	}
	names := slices.Concat(rows...)
	if count > namedRows {
		names = append(names, fmt.Sprintf("and %d more", count-namedRows))
	}
	return strings.Join(names, ", "), nil
}
