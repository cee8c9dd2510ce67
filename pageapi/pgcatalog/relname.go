package pgcatalog

import (
	"fmt"
	"strings"
	"unicode/utf8"
)

// RelName is a possibly qualified name: relation, schema.relation or database.schema.relation. Omitted parts are empty.
type RelName struct {
	Database, Schema, Relation string
}

// maxName is the longest name, in bytes (NAMEDATALEN - 1). PostgreSQL cuts longer ones off.
const maxName = 63

// ParseRelName parses a name as psql does: unquoted identifiers are folded to lower case.
func ParseRelName(s string) (RelName, error) {
	bad := func(why string) (RelName, error) {
		return RelName{}, fmt.Errorf(`invalid name %s: %s: write a relation name as in psql, such as shop.public.orders, public.orders or "My Table"`, s, why)
	}
	var parts []string
	for rest := s; ; {
		part, after, err := identifier(rest)
		if err != nil {
			return bad(err.Error())
		}
		parts = append(parts, part)
		if after == "" {
			break
		}
		if after[0] != '.' {
			return bad("unexpected " + after)
		}
		rest = after[1:]
	}
	switch len(parts) {
	case 1:
		return RelName{Relation: parts[0]}, nil
	case 2:
		return RelName{Schema: parts[0], Relation: parts[1]}, nil
	case 3:
		return RelName{Database: parts[0], Schema: parts[1], Relation: parts[2]}, nil
	}
	return bad("it has more than three parts")
}

// identifier reads one identifier and returns what is behind it.
func identifier(s string) (name, rest string, err error) {
	if !strings.HasPrefix(s, `"`) {
		end := strings.IndexFunc(s, func(c rune) bool { return !plain(c) && (c < '0' || c > '9') && c != '$' })
		if end < 0 {
			end = len(s)
		}
		if end == 0 || s[0] >= '0' && s[0] <= '9' || s[0] == '$' {
			return "", "", fmt.Errorf("a name is missing, or needs double quotes")
		}
		return cut(strings.Map(lower, s[:end])), s[end:], nil
	}
	var b strings.Builder
	for rest = s[1:]; ; {
		part, after, ok := strings.Cut(rest, `"`)
		if !ok {
			return "", "", fmt.Errorf("a double quote is not closed")
		}
		b.WriteString(part)
		if !strings.HasPrefix(after, `"`) {
			rest = after
			break
		}
		b.WriteByte('"')
		rest = after[1:]
	}
	if b.Len() == 0 {
		return "", "", fmt.Errorf("a name is empty")
	}
	return cut(b.String()), rest, nil
}

// plain characters may begin an identifier without quotes (ident_start, scan.l).
func plain(c rune) bool {
	return c >= 'a' && c <= 'z' || c >= 'A' && c <= 'Z' || c == '_' || c >= utf8.RuneSelf
}

// lower folds as the server does where characters have several bytes (downcase_identifier): ASCII only.
func lower(c rune) rune {
	if c >= 'A' && c <= 'Z' {
		return c + 'a' - 'A'
	}
	return c
}

// cut shortens a name as the server does (truncate_identifier), to whole characters.
func cut(name string) string {
	if len(name) <= maxName {
		return name
	}
	end := maxName
	for end > 0 && !utf8.RuneStart(name[end]) {
		end--
	}
	return name[:end]
}

// String formats the name, with the quotes that ParseRelName needs to parse it back.
func (n RelName) String() string {
	var parts []string
	for _, p := range []string{n.Database, n.Schema, n.Relation} {
		if p != "" {
			parts = append(parts, quoted(p))
		}
	}
	return strings.Join(parts, ".")
}

// forShell is String for a suggested command, in which a shell would remove double quotes and expand a dollar sign.
func (n RelName) forShell() string {
	text := n.String()
	if !strings.ContainsAny(text, `"$`) {
		return text
	}
	return "'" + strings.ReplaceAll(text, "'", `'\''`) + "'"
}

// quoted puts a name in double quotes where it needs them.
func quoted(name string) string {
	for i, c := range name {
		if (c < 'a' || c > 'z') && c != '_' && (i == 0 || ((c < '0' || c > '9') && c != '$')) {
			return Quote(name)
		}
	}
	return name
}

// Quote puts a name in double quotes, as an SQL identifier.
func Quote(name string) string { return `"` + strings.ReplaceAll(name, `"`, `""`) + `"` }
