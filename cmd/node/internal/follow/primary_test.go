package follow

import (
	"encoding/binary"
	"fmt"
	"net"
	"slices"
	"strings"
	"sync"
	"testing"

	"github.com/jackc/pgx/v5/pgproto3"

	"everpage/pageapi/datadir"
	"everpage/wal"
	"everpage/wal/pg"
	"everpage/wal/waltest"
)

// primary is a scriptable server that implements the part of the replication protocol that a follower uses.
type primary struct {
	t    *testing.T
	l    net.Listener
	done sync.WaitGroup

	mu        sync.Mutex
	grown     *sync.Cond
	system    uint64
	history   wal.History // of the current timeline
	timelines map[pg.TimelineID]*waltest.Builder
	limit     pg.LSN            // WAL is sent up to here; 0: all of it
	removed   pg.LSN            // earlier WAL has been removed
	slots     map[string]bool   // existing slots
	cut       int               // if not 0, the connection breaks after this many bytes of the next WAL message
	conns     map[net.Conn]bool // open connections
	flushed   pg.LSN            // last acknowledged LSN
}

// newPrimary starts a server on timeline 1, without slots.
func newPrimary(t *testing.T, w *waltest.Builder) *primary {
	t.Helper()
	l, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	p := &primary{
		t: t, l: l, system: w.Options().SystemID, history: wal.History{Timeline: 1}, timelines: map[pg.TimelineID]*waltest.Builder{1: w}, slots: map[string]bool{},
		conns: map[net.Conn]bool{},
	}
	p.grown = sync.NewCond(&p.mu)
	p.done.Go(func() {
		for {
			c, err := l.Accept()
			if err != nil {
				return
			}
			p.do(func() { p.conns[c] = true })
			p.done.Go(func() {
				p.serve(c)
				c.Close()
				p.do(func() { delete(p.conns, c) })
			})
		}
	})
	t.Cleanup(func() {
		l.Close()
		p.disconnect()
		p.done.Wait()
	})
	return p
}

func (p *primary) conninfo() string {
	return fmt.Sprintf("host=127.0.0.1 port=%d user=postgres sslmode=disable", p.l.Addr().(*net.TCPAddr).Port)
}

// do changes the server's state under its lock.
func (p *primary) do(fn func()) {
	p.mu.Lock()
	defer p.mu.Unlock()
	fn()
	p.grown.Broadcast()
}

// disconnect breaks all connections.
func (p *primary) disconnect() { p.do(p.drop) }

// drop closes all connections and ignores their in-flight messages. The caller holds mu.
func (p *primary) drop() {
	for c := range p.conns {
		c.Close()
	}
	clear(p.conns)
	p.flushed = 0
}

// become replaces the server with one that has received no acknowledgements. The caller holds mu.
func (p *primary) become(h wal.History) {
	p.drop()
	p.history = h
}

// promote switches to a new timeline at the end of the WAL, and returns that timeline's builder.
func (p *primary) promote() *waltest.Builder {
	p.mu.Lock()
	defer p.mu.Unlock()
	old := p.timelines[p.history.Timeline]
	next := old.Clone()
	old.Filler(100) // makes the timelines diverge
	p.leave(p.history, p.history.Timeline+1, next)
	p.history.Parents[len(p.history.Parents)-1].Reason = "no recovery target specified"
	return next
}

// leave becomes a restore in place, whose timeline forks from the given history at the end of the given WAL.
func (p *primary) leave(h wal.History, tli pg.TimelineID, next *waltest.Builder) {
	next.Promote(tli)
	fork := wal.HistoryEntry{Timeline: h.Timeline, Switch: next.End(), Reason: datadir.InPlaceReason(next.End())}
	p.become(wal.History{Timeline: tli, Parents: append(slices.Clone(h.Parents), fork)})
	p.timelines[tli] = next
}

func (p *primary) serve(c net.Conn) {
	b := pgproto3.NewBackend(c, c)
	if _, err := b.ReceiveStartupMessage(); err != nil {
		return
	}
	b.Send(&pgproto3.AuthenticationOk{})
	b.Send(&pgproto3.ParameterStatus{Name: "server_version", Value: "15.4"})
	b.Send(&pgproto3.ReadyForQuery{TxStatus: 'I'})
	for b.Flush() == nil {
		msg, err := b.Receive()
		if err != nil {
			return
		}
		q, ok := msg.(*pgproto3.Query)
		if !ok {
			continue
		}
		command := strings.Fields(strings.TrimSuffix(q.String, ";"))
		if command[0] == "START_REPLICATION" {
			if !p.replicate(c, b, command) {
				return
			}
		} else if row, refused := p.answer(command); refused != nil {
			b.Send(refused)
		} else {
			sendRow(b, row)
		}
		b.Send(&pgproto3.ReadyForQuery{TxStatus: 'I'})
	}
}

// sendRow answers a command with one row; nil is NULL.
func sendRow(b *pgproto3.Backend, row []any) {
	d := &pgproto3.RowDescription{}
	v := &pgproto3.DataRow{}
	for _, x := range row {
		d.Fields = append(d.Fields, pgproto3.FieldDescription{Name: []byte("x"), DataTypeOID: 25, DataTypeSize: -1})
		if x == nil {
			v.Values = append(v.Values, nil)
		} else {
			v.Values = append(v.Values, []byte(fmt.Sprint(x)))
		}
	}
	if len(row) > 0 {
		b.Send(d)
		b.Send(v)
	}
	b.Send(&pgproto3.CommandComplete{CommandTag: []byte("SELECT")})
}

func refusal(code, format string, args ...any) *pgproto3.ErrorResponse {
	return &pgproto3.ErrorResponse{Severity: "ERROR", Code: code, Message: fmt.Sprintf(format, args...)}
}

// answer answers all commands but START_REPLICATION.
func (p *primary) answer(command []string) (row []any, refused *pgproto3.ErrorResponse) {
	p.mu.Lock()
	defer p.mu.Unlock()
	name := ""
	if len(command) > 1 {
		name = command[1]
	}
	switch command[0] {
	case "IDENTIFY_SYSTEM":
		return []any{p.system, p.history.Timeline, p.end(p.history.Timeline), nil}, nil
	case "SHOW":
		settings := map[string]string{"wal_segment_size": "1MB", "in_hot_standby": "off", "wal_level": "replica", "synchronous_standby_names": ""}
		if v, ok := settings[name]; ok {
			return []any{v}, nil
		}
	case "TIMELINE_HISTORY":
		return []any{"history", string(p.history.Format())}, nil
	case "READ_REPLICATION_SLOT":
		if !p.slots[name] {
			return []any{nil, nil, nil}, nil
		}
		return []any{"physical", p.removed + 1, 1}, nil
	case "CREATE_REPLICATION_SLOT":
		p.slots[name] = true
		return []any{name, "0/0", nil, nil}, nil
	case "DROP_REPLICATION_SLOT":
		if !p.slots[name] {
			return nil, refusal("42704", "replication slot %q does not exist", name)
		}
		delete(p.slots, name)
		return nil, nil
	}
	return nil, refusal("0A000", "this server does not know %v", command)
}

// end returns the LSN up to which a timeline is sent. The caller holds mu.
func (p *primary) end(tli pg.TimelineID) pg.LSN {
	end := p.timelines[tli].End()
	if at, _, switched := p.history.SwitchFrom(tli); switched {
		end = at
	}
	if p.limit != 0 {
		end = min(end, p.limit)
	}
	return end
}

// replicate streams: START_REPLICATION [SLOT name] PHYSICAL lsn TIMELINE tli. It returns false when the connection is
// gone.
func (p *primary) replicate(c net.Conn, b *pgproto3.Backend, command []string) bool {
	if command[1] == "SLOT" {
		name := command[2]
		p.mu.Lock()
		there := p.slots[name]
		p.mu.Unlock()
		if !there {
			b.Send(refusal("42704", "replication slot %q does not exist", name))
			return true
		}
		command = command[2:]
	}
	at, err := pg.ParseLSN(command[2])
	var tli pg.TimelineID
	if _, err2 := fmt.Sscan(command[4], &tli); err != nil || err2 != nil {
		p.t.Errorf("command %q", command)
		return false
	}
	p.mu.Lock()
	removed := at < p.removed
	p.mu.Unlock()
	if removed {
		b.Send(refusal("58P01", "requested WAL segment has already been removed"))
		return true
	}
	b.Send(&pgproto3.CopyBothResponse{})
	if b.Flush() != nil {
		return false
	}
	// The client sends status updates, and ends the copy at the end of the timeline.
	ended := make(chan bool, 1)
	p.done.Go(func() { ended <- p.hear(c, b) })
	if !p.send(c, at, tli) {
		c.Close()
		<-ended
		return false
	}
	if !<-ended {
		return false
	}
	p.mu.Lock()
	to, next, _ := p.history.SwitchFrom(tli)
	p.mu.Unlock()
	sendRow(b, []any{next, to})
	b.Send(&pgproto3.CommandComplete{CommandTag: []byte("START_STREAMING")})
	return true
}

// hear reads status updates until the copy ends; false when the connection is gone.
func (p *primary) hear(c net.Conn, b *pgproto3.Backend) bool {
	for {
		msg, err := b.Receive()
		if err != nil {
			p.do(func() { delete(p.conns, c) })
			return false
		}
		switch msg := msg.(type) {
		case *pgproto3.CopyData:
			if len(msg.Data) > 17 && msg.Data[0] == 'r' {
				p.do(func() {
					if !p.conns[c] {
						return
					}
					p.flushed = pg.LSN(binary.BigEndian.Uint64(msg.Data[9:]))
					// A real server would treat commits as replicated that no node has.
					if end := p.timelines[p.history.Timeline].End(); p.flushed > end {
						p.t.Errorf("%s is acknowledged, the WAL of timeline %d ends at %s", p.flushed, p.history.Timeline, end)
					}
				})
			}
		case *pgproto3.CopyDone:
			return true
		}
	}
}

// send streams WAL of a timeline as it grows, and returns true where the timeline ends.
func (p *primary) send(c net.Conn, at pg.LSN, tli pg.TimelineID) bool {
	for {
		p.mu.Lock()
		to, _, switched := p.history.SwitchFrom(tli)
		for p.conns[c] && at >= p.end(tli) && !(switched && at >= to) {
			p.grown.Wait()
			to, _, switched = p.history.SwitchFrom(tli)
		}
		if !p.conns[c] {
			p.mu.Unlock()
			return false
		}
		if switched && at >= to {
			p.mu.Unlock()
			done, err := (&pgproto3.CopyDone{}).Encode(nil)
			if err == nil {
				_, err = c.Write(done)
			}
			return err == nil
		}
		w, end := p.timelines[tli], p.end(tli)
		n := min(uint64(end-at), 100_000)
		data := make([]byte, 25, 25+n)
		data[0] = 'w'
		binary.BigEndian.PutUint64(data[1:], uint64(at))
		binary.BigEndian.PutUint64(data[9:], uint64(end))
		data = append(data, w.Bytes()[at-w.Base():][:n]...)
		cut := p.cut
		p.cut = 0
		p.mu.Unlock()
		msg, err := (&pgproto3.CopyData{Data: data}).Encode(nil)
		if cut > 0 {
			msg = msg[:min(cut, len(msg)-1)]
		}
		if err == nil {
			_, err = c.Write(msg)
		}
		if err != nil || cut > 0 {
			return false
		}
		at += pg.LSN(n)
	}
}
