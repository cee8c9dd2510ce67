package clone

import (
	"fmt"
	"os"
	"regexp"
	"strings"

	"github.com/jackc/pgx/v5/pgconn"

	"everpage/pageapi/datadir"
)

// This file tells users of a clone's damaged pages. The clone runs in spite of them, and its server gets an error for each
// read of one: an I/O error from a mount, and an invalid page from a copy.

// DamageNote is the note of a clone with damaged pages. It names no relation, since every role of the SQL endpoint sees it.
const DamageNote = "some pages are damaged, and a statement that needs one of them fails"

// LostLine begins the line that a mount prints when it has fetched all pages but the lost ones. A description follows.
const LostLine = "lost "

func (c *Clone) noteDamage(tree *datadir.Tree) {
	for _, d := range tree.Damaged {
		c.Damaged = append(c.Damaged, d.String())
	}
	if len(c.Damaged) > 0 {
		c.Notes = append(c.Notes, DamageNote)
	}
}

// lostPages describes the pages that keep a clone's hydration from finishing. It is empty while others are being fetched.
func (h Home) lostPages(name string) string {
	if description, ok := strings.CutPrefix(h.lastMountLine(name), LostLine); ok {
		return description
	}
	return ""
}

// unreadFile finds the file in PostgreSQL's messages for a page that it could not read, without the number of a segment.
var unreadFile = regexp.MustCompile(`(?:could not read blocks? [\d.]+ in file|invalid page in block \d+ of relation) "?([\w/]+)`)

// DamageError is a server's error about a page that it could not read, with the reason why its clone lacks the page.
type DamageError struct {
	Err   error
	Cause string
}

func (e *DamageError) Error() string { return e.Err.Error() + "\n" + e.Cause }
func (e *DamageError) Unwrap() error { return e.Err }

// explainDamage adds the reason to a server's error about a page that it could not read.
func (h Home) explainDamage(c *Clone, err error) error {
	if err == nil {
		return nil
	}
	if cause := h.causeOfUnread(c, err.Error()); cause != "" {
		return &DamageError{Err: err, Cause: cause}
	}
	return err
}

// causeOfUnread tells why a clone cannot read the page that a message names. It is empty if that is not known.
func (h Home) causeOfUnread(c *Clone, message string) string {
	match := unreadFile.FindStringSubmatch(message)
	if match == nil {
		return ""
	}
	file := regexp.MustCompile(`(^|file=)` + match[1] + `\b`)
	for _, d := range c.Damaged {
		if file.MatchString(d) {
			return fmt.Sprintf("this needs a relation that is damaged at %s: %s", c.LSN, d)
		}
	}
	log, _ := os.ReadFile(h.mountLog(c.Name)) // a copy has none
	for line := range strings.Lines(string(log)) {
		if _, cause, ok := strings.Cut(line, " error="); ok && file.MatchString(line) {
			return "the nodes could not supply the page: " + strings.TrimSpace(cause)
		}
	}
	return ""
}

// watchReads records the pages that sessions of a private clone fail to read, for FailedRead.
func (p *Pool) watchReads(c *Clone, config *pgconn.Config) {
	keepsConnection := config.OnPgError
	config.OnPgError = func(conn *pgconn.PgConn, e *pgconn.PgError) bool {
		if message := unreadFile.FindString(e.Message); message != "" {
			cause := p.Home.causeOfUnread(c, message)
			p.mu.Lock()
			defer p.mu.Unlock()
			if p.unread == nil {
				p.unread = map[string]string{}
			}
			p.unread[message] = cause
		}
		return keepsConnection(conn, e)
	}
}

// FailedRead reports whether an error is about a page that a private clone could not read, rather than another server.
// The cause is empty if it is not known.
func (p *Pool) FailedRead(err error) (cause string, found bool) {
	p.mu.Lock()
	defer p.mu.Unlock()
	cause, found = p.unread[unreadFile.FindString(err.Error())]
	return cause, found
}
