package sortorder

import (
	"encoding/json"
	"slices"
	"unicode/utf8"

	"everpage/wal/pg"
)

// Sample is how one machine sorts in one locale.
type Sample struct {
	Locale  Locale `json:"locale"`
	Version string `json:"version,omitempty"` // of its library, as pg_collation_actual_version has it
	Order   []byte `json:"order"`             // positions in words; only those of ASCII strings unless the encoding is UTF-8
	Used    bool   `json:"used,omitempty"`    // a database or an index is known to have the locale
}

// Trial is how one server sorts.
type Trial struct {
	Major    pg.Major      `json:"major"`
	Timeline pg.TimelineID `json:"timeline"`
	Samples  []Sample      `json:"samples"`
	Changes  []Change      `json:"changes,omitempty"`
	Untried  []Sample      `json:"untried,omitempty"` // the last samples of locales that only earlier trials had
}

// Encode returns the trial's stored form, which is empty without samples.
func (t Trial) Encode() string {
	if len(t.Samples) == 0 && len(t.Untried) == 0 {
		return ""
	}
	text, _ := json.Marshal(t) // its types cannot fail
	return string(text)
}

// Decode reads what Encode wrote. Any other text is a trial without samples.
func Decode(text string) (t Trial) {
	if err := json.Unmarshal([]byte(text), &t); err != nil {
		return Trial{}
	}
	return t
}

func (t Trial) find(l Locale) (Sample, bool) {
	for _, s := range t.Samples {
		if s.Locale.canonical() == l.canonical() {
			return s, true
		}
	}
	return Sample{}, false
}

// add adds a sample, unless it has no order or its locale has one.
func (t *Trial) add(s Sample) {
	if _, found := t.find(s.Locale); !found && len(s.Order) > 0 {
		t.Samples = append(t.Samples, s)
	}
}

// inversion returns two words that are in this order in a, and in the opposite one in b.
func inversion(a, b []byte) (first, second string, found bool) {
	a, b = common(a, b), common(b, a)
	for i := range min(len(a), len(b)) {
		if a[i] != b[i] {
			return words[a[i]], words[b[i]], true
		}
	}
	return "", "", false
}

// common returns the part of an order whose words the other one has too.
func common(order, other []byte) []byte {
	return slices.DeleteFunc(slices.Clone(order), func(position byte) bool {
		return int(position) >= len(words) || !slices.Contains(other, position)
	})
}

func isASCII(word string) bool { return utf8.RuneCountInString(word) == len(word) }
