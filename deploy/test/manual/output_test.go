package manual

import (
	"fmt"
	"maps"
	"regexp"
	"strings"
	"testing"
)

const (
	lsnPattern      = `[0-9A-F]+/[0-9A-F]+`
	timePattern     = `\d{4}-\d\d-\d\d[ T][\d:.]+`
	quantityPattern = `\d[\d.]* ?(?:[kKMGT]i?B|bytes|B|[mµ]?s)\b`
	rolePattern     = `\b(?:leader|voter|member)\b`
)

// token finds what may differ from run to run: LSNs, times, sizes and durations, a node's role in Raft, numbers of
// three digits or more, and an ellipsis. Each of its groups has an entry in tokenPatterns.
var token = regexp.MustCompile(`(\b` + lsnPattern + `\b)|(` + timePattern + `)|(\b` + quantityPattern + `)|(` + rolePattern + `)|` +
	`(\b\d{3,}\b)|( \.\.\.$|\.\.\.)`)

var tokenPatterns = []string{lsnPattern, timePattern, quantityPattern, rolePattern, `\d+`, `.*`}

var number = regexp.MustCompile(`\b\d+\b`)

// These say which tokens of a command's output may differ from the page's.
func anyToken(string) bool { return true }
func noToken(string) bool  { return false }
func noCount(token string) bool {
	return number.FindString(token) != token || exampleXID.MatchString(token)
}

// matchOutput reports the first shown line that the real output lacks. Lines must come in order, others may stand
// between them, spacing does not count, and an ellipsis stands for any text. A token that varies stands for any value
// of its kind, and the result maps it to the first real value in its place.
func matchOutput(shown []string, output string, varies func(token string) bool) (map[string]string, error) {
	values := map[string]string{}
	rest := strings.Split(output, "\n")
	for _, line := range shown {
		want := strings.Join(strings.Fields(line), " ")
		if want == "..." {
			continue
		}
		pattern, tokens, end := "^", []string{""}, 0
		for _, m := range token.FindAllStringSubmatchIndex(want, -1) {
			for kind, p := range tokenPatterns {
				if m[2*kind+2] >= 0 && (p == `.*` || varies(want[m[0]:m[1]])) {
					pattern += regexp.QuoteMeta(want[end:m[0]]) + "(" + p + ")"
					tokens, end = append(tokens, want[m[0]:m[1]]), m[1]
				}
			}
		}
		re := regexp.MustCompile(pattern + regexp.QuoteMeta(want[end:]) + "$")
		var found []string
		for ; found == nil && len(rest) > 0; rest = rest[1:] {
			found = re.FindStringSubmatch(strings.Join(strings.Fields(rest[0]), " "))
		}
		if found == nil {
			return nil, fmt.Errorf("the output lacks the line %q", line)
		}
		for i := 1; i < len(tokens); i++ {
			if _, known := values[tokens[i]]; !known {
				values[tokens[i]] = found[i]
			}
		}
	}
	return values, nil
}

func TestMatchOutput(t *testing.T) {
	const output = "NODE   SHARDS\nnode1  64  12 kB\ncommit 739 at 0/3000A28, 2026-12-26 01:02:03.5 UTC\n 1000\n"
	for _, c := range []struct {
		shown  string
		varies func(string) bool
		ok     bool
	}{
		{"NODE SHARDS\n...\nnode1 64 1.5 GB", anyToken, true},
		{"node1 ...", anyToken, true},
		{"node1 63 ...", anyToken, false},
		{"node1 ... 2 kB", anyToken, true},
		{"... 4 12 kB", anyToken, false},
		{"node2 ...", anyToken, false},
		{"node1", anyToken, false},
		{"node1 ...\nNODE SHARDS", anyToken, false},
		{"1000", noToken, true},
		{"1001", noToken, false},
		{"1001", noCount, false},
		{"commit 4712 at 0/1, ...", noCount, true},
		{"commit 740 at 0/1, ...", noCount, false},
	} {
		if _, err := matchOutput(strings.Split(c.shown, "\n"), output, c.varies); (err == nil) != c.ok {
			t.Errorf("%q: got %v, want a match: %v", c.shown, err, c.ok)
		}
	}
	got, err := matchOutput([]string{"commit 4711 at 0/16B3740, 2026-03-01 12:00:00 UTC"}, output, anyToken)
	want := map[string]string{"4711": "739", "0/16B3740": "0/3000A28", "2026-03-01 12:00:00": "2026-12-26 01:02:03.5"}
	if err != nil || !maps.Equal(got, want) {
		t.Errorf("got %v, %v; want %v", got, err, want)
	}
}
