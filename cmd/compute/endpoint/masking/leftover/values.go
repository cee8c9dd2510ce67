package leftover

import (
	"bytes"
	"encoding/json"
	"regexp"
	"strings"
)

// A value of under minValue bytes occurs too often by chance. One of over maxValue is known by its beginning.
const (
	minValue = 8
	maxValue = 200
)

// piece is a value within a cell.
type piece struct {
	key  string // the last key before it, in a JSON document
	text string // normalized
}

const (
	quotedPattern  = `"(?:[^"\\]|\\.)*"`
	addressPattern = `[\pL\d][\pL\d._+'-]*@[\pL\d-]+(?:\.[\pL\d-]+)+`
)

var (
	jsonString   = regexp.MustCompile(quotedPattern + `(?:\s*:)?`) // a key includes its colon
	listElement  = regexp.MustCompile(`(?:` + quotedPattern + `)+|[^{}(),"]+`)
	address      = regexp.MustCompile(addressPattern)
	wholeAddress = regexp.MustCompile(`^` + addressPattern + `$`)
	// timeOrAmount leaves out integers of nine digits or more, which may be the numbers of telephones or accounts.
	timeOrAmount = regexp.MustCompile(`^(?:\d{4}-\d\d-\d\d(?:[ t][\d:.+z -]+(?:utc)?)?|\d\d:\d\d:[\d.]+|-?\d{1,8}(?:\.\d+)?)$`)
)

// pieces splits a cell into the values that a script may replace one by one: the elements of a list, the strings of a
// JSON document in a column of any type, or else the whole text. Each email address within these is a value too.
func pieces(cell []byte, isList bool) map[piece]bool {
	found := map[piece]bool{}
	switch {
	case len(cell) < minValue:
	case isList:
		for _, element := range listElement.FindAll(cell, -1) {
			addPieces(found, "", element)
		}
	case isDocument(cell):
		key := ""
		for _, s := range jsonString.FindAll(cell, -1) {
			if bytes.HasSuffix(s, []byte(":")) {
				key = string(normalize(nil, s[:len(s)-1]))
			} else {
				addPieces(found, key, s)
			}
		}
	default:
		addPieces(found, "", cell)
	}
	return found
}

func isDocument(cell []byte) bool {
	cell = bytes.TrimSpace(cell)
	return len(cell) > 0 && (cell[0] == '{' || cell[0] == '[') && json.Valid(cell)
}

func addPieces(found map[piece]bool, key string, raw []byte) {
	text := normalize(nil, raw)
	values := [][]byte{text}
	for word := range bytes.FieldsSeq(text) {
		if bytes.ContainsRune(word, '@') {
			values = append(values, address.FindAll(word, -1)...)
		}
	}
	for _, v := range values {
		if len(v) >= minValue {
			found[piece{key: key, text: string(v[:min(len(v), maxValue)])}] = true
		}
	}
}

func isAddress(text string) bool {
	return strings.Contains(text, "@") && wholeAddress.MatchString(text)
}

// A short value that many rows share is a label, such as a status or a country.
const (
	maxLabel        = 15 // bytes
	minLabelRows    = 4
	minLabelPercent = 2
)

// isDistinctive reports whether another occurrence of a value is probably a copy. count of the column's rows have it.
func isDistinctive(text string, count, rows int) bool {
	if timeOrAmount.MatchString(text) {
		return false
	}
	isCommon := count >= minLabelRows && 100*count >= minLabelPercent*rows
	return !isCommon || len(text) > maxLabel || isAddress(text)
}
