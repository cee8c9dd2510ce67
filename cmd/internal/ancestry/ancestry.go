// Package ancestry tells apart servers that have the same system identifier.
//
// A timeline number does not: all clones and branches of a primary take the next one, as does its promoted
// standby. A server's ancestry is therefore the list of forks in its timeline history file, and Everpage writes an
// identity into the reason of each fork that it makes. A branch of a branch stays on its parent's timeline, so its fork
// follows the parent's on the same line, after a semicolon.
package ancestry

import (
	"crypto/rand"
	"crypto/sha256"
	"fmt"
	"regexp"
	"strconv"
	"strings"

	"everpage/wal/pg"
)

// Fork is a point at which a server left the history of another.
type Fork struct {
	Timeline pg.TimelineID // that it left
	LSN      pg.LSN        // it has the records that end at or before this
	Reason   string        // empty unless Everpage made the fork
}

// Pattern matches a fork in a history file, in Go and in PostgreSQL. Its groups are the fields of Fork.
const Pattern = `(?:^|[;\n])[ \t]*([0-9]+)[ \t]+([0-9A-Fa-f]+/[0-9A-Fa-f]+)[ \t]*([a-z ]+ by everpage[ /0-9A-Za-z]*)?`

var pattern = regexp.MustCompile(Pattern)

// Parse returns the forks of a history file, oldest first.
func Parse(history []byte) (forks []Fork, err error) {
	for _, m := range pattern.FindAllStringSubmatch(string(history), -1) {
		timeline, err := strconv.ParseUint(m[1], 10, 32)
		if err != nil {
			return nil, fmt.Errorf("invalid timeline history: %w", err)
		}
		lsn, err := pg.ParseLSN(m[2])
		if err != nil {
			return nil, fmt.Errorf("invalid timeline history: %w", err)
		}
		forks = append(forks, Fork{pg.TimelineID(timeline), lsn, m[3]})
	}
	return forks, nil
}

// Nested formats the fork of a branch of a branch, to be appended to the parent's reason.
func (f Fork) Nested() string { return fmt.Sprintf("; %d %s %s", f.Timeline, f.LSN, f.Reason) }

const branched = "branched by everpage"

// IsBranch reports whether the fork is that of a branch.
func (f Fork) IsBranch() bool { return strings.HasPrefix(f.Reason, branched) }

// Anonymous reports whether a node of an earlier release described the fork, which could be that of several branches.
func (f Fork) Anonymous() bool { return f.Reason == branched }

// BranchReason identifies a branch. A reset changes its number, and a recovery the cluster's ID; after either,
// the branch can lack commits that it had.
func BranchReason(clusterID string, number uint32) string {
	clusterID, _, _ = strings.Cut(clusterID, "/") // clients see it followed by the source and the branch
	sum := sha256.Sum256([]byte(clusterID))
	return fmt.Sprintf("%s as %x/%d", branched, sum[:8], number)
}

// CloneReason identifies a new clone.
func CloneReason(at pg.LSN) string {
	return fmt.Sprintf("cloned by everpage at %s as %s", at, rand.Text())
}
