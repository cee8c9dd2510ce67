// Package syncrep evaluates a primary's synchronous_standby_names: which standbys its commits need, and whether they hang.
package syncrep

import (
	"fmt"
	"regexp"
	"slices"
	"strconv"
	"strings"

	"everpage/cluster/command"
	"everpage/wal/stream"
)

// Setting is a value of synchronous_standby_names.
type Setting struct {
	names  []string // by priority, including "*"
	wanted int      // standbys that a commit waits for
	quorum bool     // ANY rather than FIRST
}

var (
	// standbyName matches one name, as PostgreSQL's syncrep_scanner.l reads it.
	standbyName = regexp.MustCompile(`"(?:[^"]|"")*"|\*|[^\s,()"*]+`)
	// standbyCount matches what precedes a list of names in parentheses.
	standbyCount = regexp.MustCompile(`(?i)^\s*(?:(any|first)\s+)?(\d+)\s*\(`)
)

// Parse parses a value that PostgreSQL has accepted.
func Parse(text string) (s Setting) {
	if m := standbyCount.FindStringSubmatch(text); m != nil {
		text, s.quorum = text[len(m[0]):], strings.EqualFold(m[1], "any")
		s.wanted, _ = strconv.Atoi(m[2]) // the largest int if out of range
	}
	for _, name := range standbyName.FindAllString(text, -1) {
		if quoted, ok := strings.CutPrefix(name, `"`); ok {
			name = strings.ReplaceAll(strings.TrimSuffix(quoted, `"`), `""`, `"`)
		}
		s.names, s.wanted = append(s.names, name), max(s.wanted, 1)
	}
	return s
}

// Standbys returns the part of the setting that placement uses.
func (s Setting) Standbys() (out command.Standbys) {
	for _, name := range s.names {
		if name == "*" {
			out.Any = s.wanted
		} else {
			out.Names = append(out.Names, name)
		}
	}
	return out
}

// priority returns the position of the first entry that matches a standby, or -1.
func (s Setting) priority(name string) int {
	return slices.IndexFunc(s.names, func(entry string) bool { return entry == "*" || strings.EqualFold(entry, name) })
}

// Quorum returns the number of standbys that a commit waits for.
func (s Setting) Quorum() int { return s.wanted }

// Matching returns those of some standbys that can confirm a commit.
func (s Setting) Matching(names []string) (matching []string) {
	for _, name := range names {
		if s.priority(name) >= 0 {
			matching = append(matching, name)
		}
	}
	return matching
}

// Needs reports whether commits depend on any of the leaving standbys, because too few of the staying ones match.
func (s Setting) Needs(leaving, staying []string) bool {
	return len(s.Matching(leaving)) > 0 && len(s.Matching(staying)) < s.wanted
}

// Blocked returns why synchronous commits cannot complete, or nil. before is an observation from some seconds earlier,
// or zero. A standby that was behind then and has not advanced since is stalled.
func Blocked(before, now stream.Activity) error {
	s := Parse(now.SynchronousNames)
	standbys := slices.DeleteFunc(slices.Clone(now.Standbys), func(x stream.Standby) bool { return s.priority(x.Name) < 0 })
	if len(standbys) < s.wanted {
		return fmt.Errorf("synchronous_standby_names is '%s', but %d of the %d required standbys are streaming",
			now.SynchronousNames, len(standbys), s.wanted)
	}
	if !s.quorum { // a standby of lower priority does not stand in for one that is still connected
		slices.SortStableFunc(standbys, func(a, b stream.Standby) int { return s.priority(a.Name) - s.priority(b.Name) })
		standbys = standbys[:s.wanted]
	}
	var stalled []string
	for _, x := range standbys {
		if x.Flushed != 0 && x.Flushed < before.Flushed && slices.Contains(before.Standbys, x) {
			stalled = append(stalled, x.Name)
		}
	}
	if len(standbys)-len(stalled) < s.wanted {
		return fmt.Errorf("synchronous_standby_names is '%s', but WAL is not being acknowledged by %s",
			now.SynchronousNames, strings.Join(stalled, ", "))
	}
	return nil
}
