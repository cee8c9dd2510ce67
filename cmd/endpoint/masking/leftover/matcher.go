package leftover

import (
	"iter"
	"slices"
)

// matcher finds many values in one pass over a text. At the start of each word, the next bytes tell which lengths a value
// could have there, and usually that there is none.
type matcher struct {
	values  map[string]bool
	lengths map[[minValue]byte][]int // by the beginning of the values
	buffer  []byte
}

func newMatcher(values iter.Seq[string]) *matcher {
	m := &matcher{values: map[string]bool{}, lengths: map[[minValue]byte][]int{}}
	for v := range values {
		m.values[v] = true
		prefix := [minValue]byte([]byte(v))
		if !slices.Contains(m.lengths[prefix], len(v)) {
			m.lengths[prefix] = append(m.lengths[prefix], len(v))
		}
	}
	return m
}

// find returns the values that a cell contains as whole words, so "customer 12" is not found in "customer 123".
func (m *matcher) find(cell []byte) []string {
	m.buffer = normalize(m.buffer, cell)
	text := m.buffer
	var found []string
	for start := 0; start+minValue <= len(text); start++ {
		if isWithinWord(text, start) {
			continue
		}
		for _, length := range m.lengths[[minValue]byte(text[start:])] {
			end := start + length
			if end > len(text) || (length < maxValue && isWithinWord(text, end)) {
				continue
			}
			if m.values[string(text[start:end])] {
				found = append(found, string(text[start:end]))
			}
		}
	}
	return found
}

// isWithinWord reports whether a position lies between two letters or digits. Only ASCII counts, since some other scripts
// put no spaces between words.
func isWithinWord(text []byte, at int) bool {
	return at > 0 && at < len(text) && isAlphanumeric(text[at-1]) && isAlphanumeric(text[at])
}

func isAlphanumeric(b byte) bool {
	return (b >= 'a' && b <= 'z') || (b >= '0' && b <= '9')
}
