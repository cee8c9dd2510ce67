package leftover

import (
	"iter"
	"slices"
	"strings"
)

// matcher finds many values in one pass over a text. At the start of each word, the next bytes tell which lengths a value
// could have there, and usually that there is none. Spaces separate words, but are not compared.
type matcher struct {
	values  map[string][]string        // by their text without spaces
	lengths map[[prefixSize]byte][]int // of those texts, by their beginning

	// The current cell. The memory is reused.
	normalized []byte
	text       []byte // without spaces
	inWord     []bool // for each position of text and for its end
}

// prefixSize is a length that every value has without its spaces.
const prefixSize = minValue/2 + 1

func newMatcher(values iter.Seq[string]) *matcher {
	m := &matcher{values: map[string][]string{}, lengths: map[[prefixSize]byte][]int{}}
	for v := range values {
		text := strings.ReplaceAll(v, " ", "")
		m.values[text] = append(m.values[text], v)
		prefix := [prefixSize]byte([]byte(text))
		if !slices.Contains(m.lengths[prefix], len(text)) {
			m.lengths[prefix] = append(m.lengths[prefix], len(text))
		}
	}
	return m
}

// find returns the values that a cell contains as whole words, so "customer 12" is not found in "customer 123".
func (m *matcher) find(cell []byte) []string {
	m.load(cell)
	var found []string
	for start := 0; start+prefixSize <= len(m.text); start++ {
		if m.inWord[start] {
			continue
		}
		for _, length := range m.lengths[[prefixSize]byte(m.text[start:])] {
			end := start + length
			if end > len(m.text) {
				continue
			}
			for _, v := range m.values[string(m.text[start:end])] {
				if !m.inWord[end] || len(v) == maxValue { // a long value was cut anywhere
					found = append(found, v)
				}
			}
		}
	}
	return found
}

// load makes a cell the current one.
func (m *matcher) load(cell []byte) {
	m.normalized = normalize(m.normalized, cell)
	m.text = m.text[:0]
	m.inWord = m.inWord[:0]
	for at, b := range m.normalized {
		if b != ' ' {
			m.text = append(m.text, b)
			m.inWord = append(m.inWord, isWithinWord(m.normalized, at))
		}
	}
	m.inWord = append(m.inWord, false)
}

// isWithinWord reports whether a position lies between two letters or digits. Only ASCII counts, since some other scripts
// put no spaces between words.
func isWithinWord(text []byte, at int) bool {
	return at > 0 && at < len(text) && isAlphanumeric(text[at-1]) && isAlphanumeric(text[at])
}

func isAlphanumeric(b byte) bool {
	return (b >= 'a' && b <= 'z') || (b >= '0' && b <= '9')
}
