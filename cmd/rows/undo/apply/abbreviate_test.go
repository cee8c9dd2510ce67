package apply

import (
	"regexp"
	"strings"

	"everpage/cmd/internal/session"
	"everpage/cmd/rows/sqlscript"
)

// This file makes a script short enough to read, and the same on every machine. What it replaces is put between « and »:
//
//   - SQL that hardly depends on the accident has the name of the function, constant or file that it comes from, as in
//     «Program.begin» or «advance.sql».
//   - A transaction ID has the name of its paragraph, such as «accident». An OID has the name of its table.

func placeholder(name string) string { return "«" + name + "»" }

// abbreviation is the name of a piece of SQL.
type abbreviation struct{ name, sql string }

// abbreviationsOf lists the pieces that a program can produce once more. Each precedes those that it contains.
func abbreviationsOf(p *Program) []abbreviation {
	declarations, _, _ := strings.Cut(block(""), "BEGIN\n")
	_, declarations, _ = strings.Cut(declarations, "\n")
	list := []abbreviation{
		{"Program.begin", p.begin()},
		{"Guard.RequireEvidence", p.plan.Guard.RequireEvidence()},
		{"Program.requireLaterHistory", p.requireLaterHistory()},
		{"Program.tableChecks", p.tableChecks},
		{"Program.replaceOrigins", p.replaceOrigins()},
		{"Program.originIsNewer", p.originIsNewer()},
		{"Program.selectionHash", p.selectionHash()},
		{"origins", origins},
		{"createPrinters", createPrinters()},
		{"backOff", backOff("everpage_message", "everpage_detail")},
		{"checkSettings", checkSettings},
		{"UseDatabaseOutput", sqlscript.UseDatabaseOutput},
		{"UseDatabasePath", sqlscript.UseDatabasePath},
		{"UseDatabaseSettings", sqlscript.UseDatabaseSettings},
		{"UseFixedSettings", sqlscript.UseFixedSettings},
		{"the variables of block", declarations},
	}
	for _, xmin := range []string{"a.xmin", "t.xmin", "xmin", "p.writer", "version"} {
		list = append(list, abbreviation{"historyEnd.isNewer(" + xmin + ")", p.historyEnd.isNewer(xmin)})
	}
	return list
}

// embeddedRoutines match the SQL that other files have in full. The first group is replaced, up to the second.
var embeddedRoutines = map[string]*regexp.Regexp{
	"locktables.sql":        regexp.MustCompile(`(?s)(-- Locks the tables .*?\nEND\n)(\n\$do)`),
	"advance.sql":           regexp.MustCompile(`(?s)(    caller_path .*?\nEND\n)(\n\$do)`),
	"missing.sql":           regexp.MustCompile(`(?s)(-- Finds the items that are absent.*?\n)(\) m\n)`),
	"access.sql":            regexp.MustCompile(`(-- everpage_access describes .*?)(CREATE TEMPORARY TABLE everpage_guarded)`),
	"objectplan's routines": regexp.MustCompile(`(CREATE OR REPLACE PROCEDURE pg_temp.everpage_evaluate.*)(';\n)`),
}

// abbreviate replaces the known pieces of SQL in a program's script, also where they are quoted for EXECUTE.
func abbreviate(p *Program, script string) string {
	for _, a := range abbreviationsOf(p) {
		sql := strings.TrimSuffix(a.sql, "\n")
		script = strings.ReplaceAll(script, sql, placeholder(a.name))
		script = strings.ReplaceAll(script, escaped(sql), placeholder(a.name))
	}
	for name, routine := range embeddedRoutines {
		script = routine.ReplaceAllString(script, placeholder(name)+"$2")
	}
	return script
}

// escaped returns a text as it appears within a literal.
func escaped(text string) string {
	literal := strings.TrimPrefix(session.Literal(text), "E")
	return literal[1 : len(literal)-1]
}

var wholeNumber = regexp.MustCompile(`\b[0-9]+\b`)

// nameNumbers replaces the numbers that have names.
func nameNumbers(script string, names map[string]string) string {
	return wholeNumber.ReplaceAllStringFunc(script, func(number string) string {
		if name, ok := names[number]; ok {
			return placeholder(name)
		}
		return number
	})
}
