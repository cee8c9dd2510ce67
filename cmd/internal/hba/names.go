package hba

import (
	"regexp"
	"strings"

	"everpage/wal/pg"
)

// name is an entry of a list of databases or roles.
type name struct {
	pg.HBAToken
	isPattern bool
	pattern   *regexp.Regexp // nil if the expression has no exact translation
}

func parseNames(tokens []pg.HBAToken, major pg.Major) []name {
	names := make([]name, len(tokens))
	for i, t := range tokens {
		names[i].HBAToken = t
		if expression, ok := strings.CutPrefix(t.Text, "/"); ok && major >= 16 && !t.Missing {
			names[i].isPattern, names[i].pattern = true, compile(expression)
		}
	}
	return names
}

func (n name) is(keyword string) bool { return !n.Quoted && !n.Missing && n.Text == keyword }

func (n name) match(text string) verdict {
	switch {
	case n.Missing, n.isPattern && n.pattern == nil:
		return unknown
	case n.isPattern:
		return verdictOf(n.pattern.MatchString(bytewise(text)))
	}
	return verdictOf(n.Text == text)
}

func matchDatabase(names []name, c Client) (v verdict) {
	for _, n := range names {
		switch {
		case n.Missing:
			v = max(v, unknown)
		case c.Replication || n.is("replication"):
			v = max(v, verdictOf(c.Replication && n.is("replication")))
		case n.is("all"):
			return yes
		case n.is("sameuser"):
			v = max(v, verdictOf(c.Database == c.Role))
		case n.is("samerole"), n.is("samegroup"):
			v = max(v, verdictOf(c.MemberOf(c.Database)))
		default:
			v = max(v, n.match(c.Database))
		}
	}
	return v
}

func matchRole(names []name, c Client) (v verdict) {
	for _, n := range names {
		group, isGroup := strings.CutPrefix(n.Text, "+")
		switch {
		case isGroup && !n.Quoted && !n.Missing:
			v = max(v, verdictOf(c.MemberOf(group)))
		case n.is("all"):
			return yes
		default:
			v = max(v, n.match(c.Role))
		}
	}
	return v
}

// bytewise makes each byte a character: no database, and so no encoding, is chosen yet when PostgreSQL matches names.
func bytewise(s string) string {
	runes := make([]rune, len(s))
	for i := range len(s) {
		runes[i] = rune(s[i])
	}
	return string(runes)
}

// differing finds what PostgreSQL's regular expressions and Go's both accept with different meanings: embedded options,
// collating elements, equivalence classes and word boundaries in brackets.
var differing = regexp.MustCompile(`\(\?[^:]|\[[.=]|\[:[<>^]|\{0\d|,0\d`)

// compile translates one of PostgreSQL's advanced regular expressions, or returns nil.
func compile(expression string) *regexp.Regexp {
	flags := "(?s)"
	if rest, ok := strings.CutPrefix(expression, "(?i)"); ok && bytewise(rest) == rest {
		flags, expression = "(?si)", rest
	}
	if differing.MatchString(expression) {
		return nil
	}
	var out []byte
	for i := 0; i < len(expression); i++ {
		out = append(out, expression[i])
		if expression[i] != '\\' || i+1 == len(expression) {
			continue
		}
		i++
		c := expression[i]
		switch at := strings.IndexByte("yYZ", c); {
		case at >= 0:
			c = "bBz"[at]
		case strings.IndexByte("dDsSwWAtnrf", c) < 0 && (c >= 0x80 || c|0x20 >= 'a' && c|0x20 <= 'z' || c >= '0' && c <= '9'):
			return nil
		}
		out = append(out, c)
	}
	pattern, err := regexp.Compile(flags + bytewise(string(out)))
	if err != nil {
		return nil
	}
	return pattern
}
