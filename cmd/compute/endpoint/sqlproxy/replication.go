package sqlproxy

import (
	"context"
	"encoding/binary"
	"errors"
	"fmt"
	"regexp"
	"slices"
	"strings"
	"sync"
	"time"

	"github.com/jackc/pgx/v5/pgproto3"

	"everpage/wal/pg"
)

// WAL is the log that clients stream: the bit that belongs to a moment of the past, or one that goes on.
type WAL interface {
	// Identify tells whose log it is, and where it ends now.
	Identify(ctx context.Context) (System, error)
	// History is the .history file of a timeline.
	History(ctx context.Context, tli pg.TimelineID) ([]byte, error)
	// Follow hands out the log of a timeline from an LSN on, until ctx ends or the timeline was left. Then it tells where that was, and which one follows.
	Follow(ctx context.Context, tli pg.TimelineID, from pg.LSN, fn func(at pg.LSN, piece []byte) error) (left pg.LSN, next pg.TimelineID, err error)
}

// System is what a client has to know of a log.
type System struct {
	ID          uint64
	Major       pg.Major
	SegmentSize uint32
	Timeline    pg.TimelineID
	End         pg.LSN
	Settings    map[string]string // that SHOW tells
}

// replication is a session of a client that takes a data directory and streams WAL.
type replication struct {
	session *session
	to      *pgproto3.Backend
	system  System
	wal     WAL
	take    func(context.Context) (backup *Backup, release func(), err error)
	slots   map[string]bool // that the session made: nothing is kept for them, and they end with it
}

// backups are those that clients are taking. A client has a second connection for the WAL, which belongs to the same one.
type backups struct {
	mu   sync.Mutex
	open map[place]*shared
}

type place struct {
	branch uint32
	lsn    pg.LSN
}

type shared struct {
	ready  chan struct{}
	backup *Backup
	err    error
	users  int
}

// take returns the backup of a moment, which the first one to ask makes. release ends its use.
func (b *backups) take(m Moment, plan func() (*Backup, error)) (backup *Backup, release func(), err error) {
	at := place{m.Branch, m.LSN}
	b.mu.Lock()
	s := b.open[at]
	first := s == nil
	if first {
		s = &shared{ready: make(chan struct{})}
		if b.open == nil {
			b.open = map[place]*shared{}
		}
		b.open[at] = s
	}
	s.users++
	b.mu.Unlock()
	if first {
		s.backup, s.err = plan()
		close(s.ready)
	}
	<-s.ready
	release = func() {
		b.mu.Lock()
		defer b.mu.Unlock()
		if s.users--; s.users > 0 {
			return
		}
		delete(b.open, at)
		if s.backup != nil {
			s.backup.Release()
		}
	}
	if s.err != nil {
		release()
		return nil, nil, s.err
	}
	return s.backup, release, nil
}

// replicate serves a client that takes a base backup or streams WAL: as of a moment, or, if it names none, of the primary as it goes on.
func (src *source) replicate(ctx context.Context, s *session, m Moment) (err error) {
	r := &replication{session: s, to: s.to, slots: map[string]bool{}, wal: src.Source}
	r.take = func(ctx context.Context) (*Backup, func(), error) {
		b, err := src.Backup(ctx, m)
		if err != nil {
			return nil, nil, err
		}
		return b, b.Release, nil
	}
	if m.LSN != 0 { // both of the client's connections have the same
		backup, release, err := src.backups.take(m, func() (*Backup, error) { return src.Backup(ctx, m) })
		if err != nil {
			return s.refuse(err)
		}
		defer release()
		r.wal = past{backup}
		r.take = func(context.Context) (*Backup, func(), error) { return backup, func() {}, nil }
	}
	if r.system, err = r.wal.Identify(ctx); err != nil {
		return s.refuse(err)
	}
	s.to.Send(&pgproto3.AuthenticationOk{})
	for name, value := range map[string]string{
		"server_version": fmt.Sprintf("%d.0", r.system.Major), "server_encoding": "UTF8", "client_encoding": "UTF8", "integer_datetimes": "on", "standard_conforming_strings": "on",
		"DateStyle": "ISO", "IntervalStyle": "postgres", "TimeZone": "UTC",
	} {
		s.to.Send(&pgproto3.ParameterStatus{Name: name, Value: value})
	}
	s.to.Send(&pgproto3.BackendKeyData{SecretKey: make([]byte, 4)})
	for {
		s.to.Send(&pgproto3.ReadyForQuery{TxStatus: 'I'})
		if err := s.to.Flush(); err != nil {
			return nil
		}
		message, err := s.to.Receive()
		if err != nil {
			return nil // it has left
		}
		switch message := message.(type) {
		case *pgproto3.Query:
			err := r.command(ctx, message.String)
			if errors.Is(err, errOver) {
				return nil
			}
			if err != nil {
				s.to.Send(&pgproto3.ErrorResponse{Severity: "ERROR", SeverityUnlocalized: "ERROR", Code: codeNotSupported, Message: err.Error()})
			}
		case *pgproto3.Terminate:
			return nil
		default:
			return s.refuse(fmt.Errorf("unexpected message %T in a replication connection", message))
		}
	}
}

// errOver says that the client has left, or was told why it has to.
var errOver = errors.New("the session is over")

var token = regexp.MustCompile(`'(?:[^']|'')*'|"(?:[^"]|"")*"|[^\s(),;'"]+`)

// command runs one command of the replication protocol (repl_gram.y).
func (r *replication) command(ctx context.Context, text string) error {
	words := token.FindAllString(text, -1)
	if len(words) == 0 {
		r.to.Send(&pgproto3.EmptyQueryResponse{})
		return nil
	}
	switch strings.ToUpper(words[0]) {
	case "IDENTIFY_SYSTEM":
		now, err := r.wal.Identify(ctx)
		if err != nil {
			return err
		}
		r.system = now
		r.row([]string{"systemid", "timeline", "xlogpos", "dbname"}, fmt.Append(nil, now.ID), fmt.Append(nil, now.Timeline), fmt.Append(nil, now.End), nil)
		r.done("IDENTIFY_SYSTEM")
		return nil
	case "SHOW":
		return r.show(strings.Join(words[1:], ""))
	case "CREATE_REPLICATION_SLOT":
		return r.createSlot(words[1:])
	case "TIMELINE_HISTORY":
		return r.history(ctx, words[1:])
	case "START_REPLICATION":
		return r.stream(ctx, words[1:])
	case "BASE_BACKUP":
		return r.baseBackup(ctx, parseOptions(words[1:]))
	}
	return fmt.Errorf("command %s is not supported: everpage sql supports only base backups and WAL streaming on replication connections", words[0])
}

// createSlot lets a client have its way that wants a slot for its session only. Others would rely on WAL that is kept for them.
func (r *replication) createSlot(words []string) error {
	if len(words) < 3 || !strings.EqualFold(words[1], "TEMPORARY") || !strings.EqualFold(words[2], "PHYSICAL") {
		return errors.New("only temporary physical slots are supported: a standby needs no slot, because Everpage's retention settings determine how long WAL is kept")
	}
	name := strings.Trim(words[0], `"`)
	r.slots[name] = true
	r.row([]string{"slot_name", "consistent_point", "snapshot_name", "output_plugin"}, []byte(name), []byte("0/0"), nil, nil)
	r.done("CREATE_REPLICATION_SLOT")
	return nil
}

// parseOptions reads NAME, NAME 'value' and NAME 1.
func parseOptions(words []string) map[string]string {
	options := map[string]string{}
	for i := 0; i < len(words); i++ {
		name := strings.ToUpper(words[i])
		options[name] = "true"
		if i+1 < len(words) && (words[i+1][0] == '\'' || words[i+1][0] >= '0' && words[i+1][0] <= '9') {
			i++
			options[name] = strings.ReplaceAll(strings.Trim(words[i], "'"), "''", "'")
		}
	}
	return options
}

func isOn(options map[string]string, name string) bool {
	v := options[name]
	return v != "" && v != "0" && v != "false" && v != "off" && v != "no"
}

func (r *replication) show(name string) error {
	value, ok := r.system.Settings[strings.ToLower(name)]
	if !ok {
		return fmt.Errorf("unrecognized configuration parameter %q", name)
	}
	r.row([]string{name}, []byte(value))
	r.done("SHOW")
	return nil
}

func (r *replication) describe(names ...string) {
	fields := make([]pgproto3.FieldDescription, len(names))
	for i, name := range names {
		const text = 25 // type oid
		fields[i] = pgproto3.FieldDescription{Name: []byte(name), DataTypeOID: text, DataTypeSize: -1, TypeModifier: -1}
	}
	r.to.Send(&pgproto3.RowDescription{Fields: fields})
}

func (r *replication) row(names []string, values ...[]byte) {
	r.describe(names...)
	r.to.Send(&pgproto3.DataRow{Values: values})
}

func (r *replication) done(command string) {
	r.to.Send(&pgproto3.CommandComplete{CommandTag: []byte(command)})
}

// position sends a place in the WAL as BASE_BACKUP does (SendXlogRecPtrResult).
func (r *replication) position(at pg.LSN, tli pg.TimelineID) {
	r.row([]string{"recptr", "tli"}, fmt.Append(nil, at), fmt.Append(nil, tli))
	r.done("SELECT")
}

func (r *replication) history(ctx context.Context, words []string) error {
	var tli pg.TimelineID
	if _, err := fmt.Sscan(strings.Join(words, " "), &tli); err != nil {
		return fmt.Errorf("TIMELINE_HISTORY requires a timeline: %w", err)
	}
	b, err := r.wal.History(ctx, tli)
	if err != nil {
		return err
	}
	r.row([]string{"filename", "content"}, fmt.Appendf(nil, "%08X.history", tli), b)
	r.done("TIMELINE_HISTORY")
	return nil
}

// keepalive is how often a client that streams hears of us.
const keepalive = time.Second

// start is what START_REPLICATION asks for: [SLOT name] [PHYSICAL] LSN [TIMELINE number].
func (r *replication) start(words []string) (tli pg.TimelineID, from pg.LSN, err error) {
	tli = r.system.Timeline
	for i, word := range words {
		next := ""
		if i+1 < len(words) {
			next = words[i+1]
		}
		switch strings.ToUpper(word) {
		case "SLOT":
			if name := strings.Trim(next, `"`); !r.slots[name] {
				return 0, 0, fmt.Errorf("replication slot %q does not exist: a standby of Everpage needs no slot; unset primary_slot_name", name)
			}
		case "LOGICAL":
			return 0, 0, errors.New("logical replication is not supported")
		case "TIMELINE":
			if _, err := fmt.Sscan(next, &tli); err != nil {
				return 0, 0, fmt.Errorf("invalid timeline %q: %w", next, err)
			}
		}
		if at, err := pg.ParseLSN(word); err == nil {
			from = at
		}
	}
	if from == 0 {
		err = errors.New("START_REPLICATION requires a start LSN")
	}
	return tli, from, err
}

// stream sends WAL until the client has what it wants, or the timeline ends (StartReplication).
func (r *replication) stream(ctx context.Context, words []string) error {
	tli, from, err := r.start(words)
	if err != nil {
		return err
	}
	r.to.Send(&pgproto3.CopyBothResponse{})
	if r.to.Flush() != nil {
		return errOver
	}
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	var all sync.WaitGroup
	var heard error
	all.Go(func() { // until the client ends the copy
		defer cancel()
		for heard == nil {
			var m pgproto3.FrontendMessage
			m, heard = r.to.Receive()
			if _, done := m.(*pgproto3.CopyDone); done {
				return
			}
		}
	})
	out := walSender{to: r.to, at: from}
	left, next, err := out.follow(ctx, r.wal, tli)
	if err != nil && ctx.Err() == nil {
		_ = r.session.refuse(err) // the client is in the middle of a copy: there is no other way to tell
		r.session.conn.Close()
	}
	if err == nil {
		_ = out.say(&pgproto3.CopyDone{}) // a client that has left is noticed by what it does not answer
	}
	all.Wait()
	if heard != nil {
		return errOver
	}
	if err != nil {
		r.to.Send(&pgproto3.CopyDone{})
	} else {
		r.row([]string{"next_tli", "next_tli_startpos"}, fmt.Append(nil, next), fmt.Append(nil, left))
	}
	r.done("START_STREAMING")
	r.done("START_REPLICATION") // clients expect both (exec_replication_command)
	return nil
}

// walSender sends WAL, and now and then that there is none.
type walSender struct {
	mu sync.Mutex
	to *pgproto3.Backend
	at pg.LSN // where the client is
}

// follow sends all that comes.
func (w *walSender) follow(ctx context.Context, wal WAL, tli pg.TimelineID) (left pg.LSN, next pg.TimelineID, err error) {
	alive, end := context.WithCancel(ctx)
	var all sync.WaitGroup
	defer all.Wait()
	defer end()
	all.Go(func() { w.keepAlive(alive) })
	return wal.Follow(ctx, tli, w.at, w.send)
}

func (w *walSender) say(m pgproto3.BackendMessage) error {
	w.mu.Lock()
	defer w.mu.Unlock()
	w.to.Send(m)
	return w.to.Flush()
}

func (w *walSender) send(at pg.LSN, wal []byte) error {
	for piece := range slices.Chunk(wal, copyPiece) {
		end := at + pg.LSN(len(piece))
		if err := w.say(&pgproto3.CopyData{Data: append(header('w', at, end), piece...)}); err != nil {
			return err
		}
		w.mu.Lock()
		w.at, at = end, end
		w.mu.Unlock()
	}
	return nil
}

func (w *walSender) keepAlive(ctx context.Context) {
	tick := time.NewTicker(keepalive)
	defer tick.Stop()
	for {
		select {
		case <-ctx.Done():
			return
		case <-tick.C:
		}
		w.mu.Lock()
		at := w.at
		w.mu.Unlock()
		if w.say(&pgproto3.CopyData{Data: append(header('k', at, 0), 0)}) != nil {
			return
		}
	}
}

// header begins a message of the WAL stream: XLogData has two positions, a keepalive one.
func header(kind byte, at, end pg.LSN) []byte {
	b := binary.BigEndian.AppendUint64([]byte{kind}, uint64(at))
	if kind == 'w' {
		b = binary.BigEndian.AppendUint64(b, uint64(end))
	}
	return binary.BigEndian.AppendUint64(b, uint64(pg.TimestampOf(time.Now())))
}
