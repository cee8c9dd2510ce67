package rowhistory

import (
	"errors"
	"fmt"
	"regexp"
	"slices"
	"strings"

	"everpage/cmd/rows/change/rowout"
	"everpage/pageapi/pgcatalog"
)

// This file reads the key of a row from the arguments of a command.

// WrittenKey is a key as the user wrote it. Any text can be a value, so name='Ann' has two readings: the quotes belong
// to the value, or the key was copied from a command's output. ReadWritten chooses between them.
type WrittenKey struct {
	verbatim   []Condition // each value is all that follows the equals sign
	printed    []Condition // the values are written as commands print them
	notPrinted error       // why the key cannot be read that way
}

const columnPattern = `((?:"[^"]*")+|[^="]+?)(?:=| += *)` // a quoted name may contain an equals sign

var (
	// columnText matches a condition up to its value.
	columnText = regexp.MustCompile(`^ *` + columnPattern)
	// tupleText is a key as PostgreSQL's messages and rescue print it: (order_id, line)=(42, 1).
	tupleText = regexp.MustCompile(`(?s)^\((.+?)\)=\((.*)\)$`)
	// leadingValue matches a value whose end is certain, its separator, and the conditions that follow.
	leadingValue = regexp.MustCompile(`(?s)^((?:'[^']*')+|-?[0-9.]+)(?: +(?i:and) +|, *| +)(` + columnPattern + `.*)$`)
)

// ParseKey reads conditions of the form COLUMN=VALUE.
func ParseKey(args []string) (WrittenKey, error) {
	var key WrittenKey
	if len(args) == 0 {
		return key, errors.New("specify the row by its key, such as id=42")
	}
	if m := tupleText.FindStringSubmatch(args[0]); m != nil && len(args) == 1 {
		conditions, err := parseTuple(m[1], m[2])
		return WrittenKey{verbatim: conditions, printed: conditions}, err
	}
	for i, arg := range args {
		verbatim, err := parseCondition(arg)
		if err != nil {
			return key, err
		}
		key.verbatim = append(key.verbatim, verbatim)
		if i < len(args)-1 { // the shell has split a printed list after its commas
			arg = strings.TrimSuffix(arg, ",")
		}
		printed, err := parsePrinted(arg)
		key.printed = append(key.printed, printed...)
		key.notPrinted = errors.Join(key.notPrinted, err)
	}
	return key, nil
}

func (k WrittenKey) hasOneReading() bool {
	return k.notPrinted == nil && slices.Equal(k.verbatim, k.printed)
}

// parseCondition reads one COLUMN=VALUE, and leaves the value as it is.
func parseCondition(text string) (Condition, error) {
	m := columnText.FindStringSubmatch(text)
	if m == nil {
		return Condition{}, fmt.Errorf("%q is not of the form COLUMN=VALUE, such as id=42", text)
	}
	c := Condition{Column: m[1], Value: text[len(m[0]):], unfolded: m[1]}
	if name, err := pgcatalog.ParseRelName(m[1]); err == nil && name.Schema == "" {
		c.Column = name.Relation
	}
	return c, nil
}

// parsePrinted reads one or more conditions as commands print them: id=1, name='Ann'.
func parsePrinted(text string) (conditions []Condition, _ error) {
	for text != "" {
		c, err := parseCondition(text)
		if err != nil {
			return nil, err
		}
		text = ""
		if m := leadingValue.FindStringSubmatch(c.Value); m != nil {
			c.Value, text = m[1], m[2]
		}
		c.Value, err = rowout.ParseValue(c.Value)
		if err != nil {
			return nil, fmt.Errorf("column %s: %w", rowout.Escape(c.unfolded), err)
		}
		conditions = append(conditions, c)
	}
	return conditions, nil
}

// parseTuple pairs a list of columns with a list of values, which have no quotes.
func parseTuple(columnList, valueList string) (conditions []Condition, _ error) {
	columns, values := strings.Split(columnList, ", "), []string{valueList}
	if len(columns) > 1 {
		values = strings.Split(valueList, ", ")
	}
	if len(values) != len(columns) {
		return nil, fmt.Errorf("cannot split %q into %d values; write COLUMN=VALUE for each column", valueList, len(columns))
	}
	for i, column := range columns {
		c, err := parseCondition(column + "=" + values[i])
		if err != nil {
			return nil, err
		}
		conditions = append(conditions, c)
	}
	return conditions, nil
}

// mayHaveLostApostrophe reports whether a value is a text without apostrophes. A shell removes those of a printed key
// together with its quotes, and leaves no sign of them.
func (c Condition) mayHaveLostApostrophe() bool {
	isText := rowout.Value([]byte(c.Value)) != c.Value
	return isText && !strings.Contains(c.Value, "'")
}

// formatKey prints a key as the other commands on rows do.
func formatKey(key []Condition) string {
	var conditions []string
	for _, c := range key {
		conditions = append(conditions, rowout.Escape(c.Column)+"="+rowout.Value([]byte(c.Value)))
	}
	return strings.Join(conditions, " ")
}
