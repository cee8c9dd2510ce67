package sqlproxy

import (
	"bufio"
	"context"
	"encoding/binary"
	"io"
	"regexp"
	"sync"

	"github.com/jackc/pgx/v5/pgproto3"
)

// An exported snapshot exists on one server only. If somebody writes to that server, later sessions begin on another, and
// the workers of pg_dump -j could not import their leader's snapshot. So a session that begins while its role has
// exported a snapshot elsewhere is watched as long as it only changes settings. If it then imports a snapshot, it is
// moved to the server that has it.

var (
	sharesSnapshot  = regexp.MustCompile(`(?i)pg_export_snapshot|set\s+transaction\s+snapshot`)
	importsSnapshot = regexp.MustCompile(`(?i)^\s*set\s+transaction\s+snapshot\s[^;]*;?\s*$`)
	// repeatable are the statements that can be sent to another server again, which include all that pg_dump begins with.
	repeatable = regexp.MustCompile(`(?i)^\s*((set|reset|show|begin|start)\b|select\s+(pg_catalog\.)?(set_config|pg_is_in_recovery)\()[^;]*;?\s*$`)
)

const (
	maxRepeatable     = 64   // statements
	maxRepeatableSize = 1024 // bytes of one
)

// exporters are the sessions that may hold an exported snapshot.
type exporters struct {
	mu       sync.Mutex
	sessions map[*relay]bool
}

func (e *exporters) add(r *relay) {
	e.mu.Lock()
	defer e.mu.Unlock()
	if e.sessions == nil {
		e.sessions = map[*relay]bool{}
	}
	e.sessions[r] = true
}

func (e *exporters) remove(r *relay) {
	e.mu.Lock()
	defer e.mu.Unlock()
	delete(e.sessions, r)
}

// elsewhere returns one exporter on each other server, among those with the session's role, database and moment.
func (e *exporters) elsewhere(r *relay) map[string]*relay {
	e.mu.Lock()
	defer e.mu.Unlock()
	bySocket := map[string]*relay{}
	for x := range e.sessions {
		if x.role.Oid == r.role.Oid && x.database.Oid == r.database.Oid && x.moment.Branch == r.moment.Branch && x.moment.LSN == r.moment.LSN {
			bySocket[x.link.Load().socket] = x
		}
	}
	delete(bySocket, r.link.Load().socket)
	return bySocket
}

// snapshotSniffer passes on what a client sends, and notes whether it exports or imports a snapshot.
type snapshotSniffer struct {
	relay *relay
	to    io.Writer
}

func (s snapshotSniffer) Write(b []byte) (int, error) {
	if len(b) <= maxRepeatableSize && mentionsSnapshot(b) && sharesSnapshot.Match(b) {
		s.relay.source.exporters.add(s.relay)
	}
	return s.to.Write(b)
}

// mentionsSnapshot spares most statements the regular expression.
func mentionsSnapshot(b []byte) bool {
	for i := 0; i+3 < len(b); i++ {
		if b[i]|0x20 == 's' && b[i+1]|0x20 == 'n' && b[i+2]|0x20 == 'a' && b[i+3]|0x20 == 'p' {
			return true
		}
	}
	return false
}

// followSnapshot relays a session's first statements. It returns when the rest can be passed on unread.
func (r *relay) followSnapshot(ctx context.Context, in *bufio.Reader) error {
	if len(r.source.exporters.elsewhere(r)) == 0 {
		return nil
	}
	var statements []string
	for len(statements) < maxRepeatable {
		text, size := peekQuery(in)
		if !repeatable.MatchString(text) {
			return nil
		}
		if importsSnapshot.MatchString(text) {
			return r.move(ctx, statements, text)
		}
		_, _ = in.Discard(size)
		answer, err := r.link.Load().ask(&pgproto3.Query{String: text})
		if err != nil {
			return err
		}
		if !r.pass(answer) {
			return io.EOF
		}
		statements = append(statements, text)
	}
	return nil
}

// peekQuery returns the next message if it is a short simple query.
func peekQuery(in *bufio.Reader) (text string, size int) {
	header, err := in.Peek(headerSize)
	if err != nil || header[0] != 'Q' {
		return "", 0
	}
	if size = 1 + int(binary.BigEndian.Uint32(header[1:])); size <= headerSize || size > maxRepeatableSize {
		return "", 0
	}
	var query pgproto3.Query
	if message, err := in.Peek(size); err != nil || query.Decode(message[headerSize:]) != nil {
		return "", 0
	}
	return query.String, size
}

// move continues the session on the server that has a snapshot, in the state before the import. Identifiers of snapshots
// are unique within a server only, so all candidates are tried.
func (r *relay) move(ctx context.Context, statements []string, importing string) error {
	repeat := func(socket string, statements []string) *link {
		l, answer, err := dial(ctx, socket, r.want.forwarded(r.parameters))
		for i := 0; i < len(statements) && err == nil && answer.ready != nil; i++ {
			answer, err = l.ask(&pgproto3.Query{String: statements[i]})
		}
		if l != nil && (err != nil || answer.failure != nil) {
			l.conn.Close()
			return nil
		}
		return l
	}
	has := func(socket string) bool {
		l := repeat(socket, append(statements, importing))
		if l != nil {
			// The server closes the connection once the session no longer counts against any limit.
			_, _ = l.ask(&pgproto3.Terminate{})
			l.conn.Close()
		}
		return l != nil
	}
	var found []*relay
	for socket, exporter := range r.source.exporters.elsewhere(r) {
		if r.covered(r.today, exporter.checked.Load()) && has(socket) {
			found = append(found, exporter)
		}
	}
	own := r.link.Load()
	switch {
	case len(found) == 0:
		return nil
	case len(found) > 1 || has(own.socket):
		return &refusal{codeTarget, "the snapshot identifier exists on several clones of this target", "Export the snapshot again."}
	}
	if l := repeat(found[0].link.Load().socket, statements); l != nil {
		r.link.Store(l)
		own.conn.Close()
		r.server.Release()
	}
	return nil
}
