package sqlproxy

import (
	"bufio"
	"context"
	"errors"
	"fmt"
	"io"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"github.com/jackc/pgx/v5/pgproto3"

	"everpage/cmd/compute/endpoint/rights"
)

// relay connects a client with the server of its moment.
type relay struct {
	*visit
	server  *Server
	link    atomic.Pointer[link]
	checked atomic.Pointer[rights.State] // the privileges of today that were last found to cover the session
}

const (
	maxWritten   = 100             // servers that a session may find written to, one after the other
	farewellWait = 5 * time.Second // for the last message of a session
)

var errRevoked = &refusal{codePrivilege, "terminating connection because privileges were revoked on the primary", "Reconnect to continue with the remaining privileges."}

// relay returns when the client or its server has left.
func (src *source) relay(life context.Context, v *visit) error {
	ctx, end := context.WithCancelCause(life)
	defer end(nil)
	r := &relay{visit: v}
	r.checked.Store(v.today.State)
	demand, notes := v.demand()
	if v.named != "" {
		notes = append(notes, fmt.Sprintf("the source is %q", v.named))
	}
	greeting, err := r.open(ctx, demand)
	if err != nil {
		return v.refuse(err)
	}
	defer r.server.Release()
	if greeting.ready != nil {
		key, forget := src.proxy.cancels.add(r)
		defer forget()
		for _, last := range []pgproto3.BackendMessage{key, v.moment.notice(r.server, notes)} {
			if greeting.messages, err = last.Encode(greeting.messages); err != nil {
				return err
			}
		}
	}
	if v.to.Flush() != nil || !r.pass(greeting) {
		return nil // the client has left, or the server has refused it
	}

	defer src.exporters.remove(r)
	var helpers sync.WaitGroup
	defer helpers.Wait()
	defer end(nil)
	helpers.Go(func() {
		r.watch(life, ctx.Done(), end)
		_ = errors.Join(v.conn.SetReadDeadline(time.Now()), v.conn.SetWriteDeadline(time.Now().Add(farewellWait)))
	})
	in, out := bufio.NewReader(v.conn), &framer{to: v.conn}
	if err := r.followSnapshot(ctx, in); err != nil {
		end(err)
	} else {
		l := r.link.Load()
		helpers.Go(func() {
			_, _ = io.Copy(snapshotSniffer{r, l.conn}, in)
			end(nil)
		})
		_, _ = io.Copy(out, l.from)
	}
	cause, ok := errors.AsType[*refusal](context.Cause(ctx))
	if !ok {
		return nil
	}
	_ = r.link.Load().cancel(life)
	if !out.between() {
		return cause
	}
	return v.refuse(cause)
}

// pass sends a reply to the client, and reports whether the session goes on.
func (r *relay) pass(answer reply) bool {
	_, err := r.conn.Write(append(answer.messages, answer.ready...))
	return err == nil && answer.ready != nil
}

// open begins the session on a server that nobody has written to, and returns its greeting.
func (r *relay) open(ctx context.Context, d Demand) (reply, error) {
	lost, full := false, false
	for range maxWritten {
		server, err := r.source.Open(ctx, d)
		if err != nil {
			return reply{}, err
		}
		greeting, written, err := r.try(ctx, server)
		refusedAs := func(code string) bool {
			return greeting.ready == nil && greeting.failure != nil && greeting.failure.Code == code
		}
		switch {
		case errors.Is(err, errNoServer) && !lost:
			lost = true
			server.Lost()
		case err != nil:
			server.Release()
			return reply{}, err
		case refusedAs(codeTooMany) && !full: // other sessions have taken its max_connections
			full = true
			server.Retire()
		case written:
			server.Retire()
		default:
			r.server = server
			return greeting, nil
		}
		server.Release()
	}
	return reply{}, fmt.Errorf("could not get an unmodified clone as of %s: other sessions wrote to each one; try again", d.LSN)
}

// try begins a session and asks whether the server was written to. A session of our own would take longer than all else.
func (r *relay) try(ctx context.Context, server *Server) (greeting reply, written bool, err error) {
	l, greeting, err := dial(ctx, server.Socket, r.want.forwarded(r.parameters))
	if err != nil || greeting.ready == nil {
		return greeting, false, err
	}
	answer, err := l.ask(&pgproto3.Query{String: server.WasWritten})
	if err == nil && answer.failure != nil {
		err = errors.New(answer.failure.Message)
	}
	if err != nil {
		return greeting, false, fmt.Errorf("could not determine whether the clone as of %s was modified: %w", r.moment.LSN, err)
	}
	if written = answer.value == "t"; written {
		l.conn.Close()
	}
	r.link.Store(l)
	return greeting, written, nil
}

// An open session's rights are compared with today's every second, or less often if reading them takes long.
const (
	minCheckPause, maxCheckPause = time.Second, time.Minute
	checkPauseFactor             = 20
)

// watch ends the session when its role loses a right that it had at the moment, or its branch is closed. It returns when
// done is closed. While no node answers, the session goes on: its statements wait for pages as those of any clone do.
func (r *relay) watch(life context.Context, done <-chan struct{}, end context.CancelCauseFunc) {
	took := r.today.took
	for {
		pause := min(max(minCheckPause, checkPauseFactor*took), maxCheckPause)
		result := make(chan *present, 1)
		// Other sessions share the reading, so it is not cancelled with this one, and this one does not wait for it.
		timer := time.AfterFunc(pause, func() {
			if r.branch != nil {
				if why := r.branch.closedSince(life, r.source.proxy); why != nil {
					end(&refusal{code: codeShutdown, message: "terminating connection: " + why.Error()})
				}
			}
			now, _ := r.source.today(life, r.watched, time.Now().Add(-pause))
			result <- now
		})
		select {
		case <-done:
			timer.Stop()
			return
		case now := <-result:
			if now == nil {
				continue
			}
			before := r.checked.Load()
			if took = now.took; !r.covered(now, before) {
				end(errRevoked)
				return
			}
			r.checked.CompareAndSwap(before, now.State)
		}
	}
}

// covered reports whether a server that was right for the role under the privileges before still is.
func (r *relay) covered(now *present, before *rights.State) bool {
	return now.State == before || !now.lost(r.role.Oid, r.then, before) || !now.lost(r.role.Oid, r.then, r.then)
}

// notice tells a session where in history it is.
func (m Moment) notice(of *Server, notes []string) *pgproto3.NoticeResponse {
	text := "this is the database as of " + m.LSN.String()
	if !m.Last.IsZero() {
		text += ", after the commit at " + m.Last.Format(timeLayout)
	}
	detail := slices.Concat(of.Notes, notes)
	if m.Note != "" {
		detail = append([]string{m.Note}, detail...)
	}
	return &pgproto3.NoticeResponse{
		Severity: "NOTICE", SeverityUnlocalized: "NOTICE", Code: "00000", Message: text, Detail: strings.Join(detail, "\n"),
		Hint: "What you write affects neither the primary nor later sessions. " +
			"A modified clone is deleted 24 hours after its last connection. To keep it, run: " + of.Keep,
	}
}

const timeLayout = "2006-01-02 15:04:05.999999Z07:00"
