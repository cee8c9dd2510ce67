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

// matchOutput reports the first shown line that the real output lacks. Lines must come in order, others may stand
// between them, spacing does not count, and an ellipsis stands for any text. With exact set, nothing else may differ.
// Otherwise a token stands for any value of its kind, and the result maps it to the first real value in its place.
func matchOutput(shown []string, output string, exact bool) (map[string]string, error) {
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
				if m[2*kind+2] >= 0 && (!exact || p == `.*`) {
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
		shown     string
		exact, ok bool
	}{
		{"NODE SHARDS\n...\nnode1 64 1.5 GB", false, true},
		{"node1 ...", false, true},
		{"node1 63 ...", false, false},
		{"node1 ... 2 kB", false, true},
		{"... 4 12 kB", false, false},
		{"node2 ...", false, false},
		{"node1", false, false},
		{"node1 ...\nNODE SHARDS", false, false},
		{"1000", true, true},
		{"1001", true, false},
	} {
		if _, err := matchOutput(strings.Split(c.shown, "\n"), output, c.exact); (err == nil) != c.ok {
			t.Errorf("%q: got %v, want a match: %v", c.shown, err, c.ok)
		}
	}
	got, err := matchOutput([]string{"commit 4711 at 0/16B3740, 2026-03-01 12:00:00 UTC"}, output, false)
	want := map[string]string{"4711": "739", "0/16B3740": "0/3000A28", "2026-03-01 12:00:00": "2026-12-26 01:02:03.5"}
	if err != nil || !maps.Equal(got, want) {
		t.Errorf("got %v, %v; want %v", got, err, want)
	}
}
