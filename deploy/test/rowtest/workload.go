package rowtest

import (
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"regexp"
	"slices"
	"strconv"
	"strings"

	"github.com/jackc/pgx/v5/pgconn"

	"everpage/deploy/test/pgtest"
	"everpage/wal/pg"
)

// database holds all tables of the workload.
const database = "shop"

// Commit is a committed transaction of the workload.
type Commit struct {
	Trap   string
	XID    uint32
	Subxid uint32 // one of its committed subtransactions, or 0
	// Before and After are the server's WAL positions on either side of the commit. No other commit lies between them.
	Before, After pg.LSN

	events                            []event
	ddl, cancels, notable, unreadable bool
	overlaps                          bool      // another transaction wrote to the table of another access method while this one was open
	decoded                           *[]change // nil without logical decoding
}

func (c Commit) String() string { return fmt.Sprintf("transaction %d (%s)", c.XID, c.Trap) }

// Workload generates transactions from a seed.
type Workload struct {
	random *rand.Rand
	serial int
	traps  []trap // those that have not run yet
}

// NewWorkload returns a workload with the traps whose names match.
func NewWorkload(random *rand.Rand, names *regexp.Regexp) *Workload {
	w := &Workload{random: random}
	for _, i := range random.Perm(len(traps)) {
		if names.MatchString(traps[i].name) {
			w.traps = append(w.traps, traps[i])
		}
	}
	return w
}

// Setup creates the workload's database and tables.
func (w *Workload) Setup(ctx context.Context, s *pgtest.Server) error {
	if _, err := s.SQL(ctx, "postgres", "create database "+database+" template template0 encoding 'UTF8'"); err != nil {
		return err
	}
	sql := []string{commonSetup, opening.setup}
	for _, t := range w.traps {
		sql = append(sql, t.setup+";")
	}
	_, err := s.SQL(ctx, database, append(sql, `do $$ declare t regclass; begin
		for t in select oid from pg_class where relkind = 'r' and oid >= 16384 loop
			execute format('alter table %s replica identity full', t);
		end loop; end $$`)...)
	return err
}

// Phase says what one call of Run does.
type Phase struct {
	// WarmUp is the number of random transactions that run first, inside a transaction that has already written.
	// Only one phase may have any.
	WarmUp int
	Traps  float64 // the share of the remaining traps to run
	Random int     // the number of random transactions to run among them
}

// Run runs a phase and returns its commits in order. No transaction is open afterwards. At wal_level = logical it also
// decodes the commits.
func (w *Workload) Run(ctx context.Context, s *pgtest.Server, p Phase) ([]Commit, error) {
	control, err := connect(ctx, s.URI(database))
	if err != nil {
		return nil, err
	}
	r := &runner{uri: s.URI(database), control: control}
	defer r.close(ctx)
	level, err := value(ctx, control, "show wal_level")
	if err != nil {
		return nil, err
	}
	if level == "logical" {
		if _, err := query(ctx, control, "select pg_create_logical_replication_slot('oracle', 'test_decoding', true)"); err != nil {
			return nil, err
		}
	}
	if p.WarmUp > 0 {
		if err := w.warmUp(ctx, r, p.WarmUp); err != nil {
			return nil, err
		}
	}
	count := int(p.Traps * float64(len(w.traps)))
	var together, alone []*script
	for _, t := range w.traps[:count] {
		if t.alone {
			alone = append(alone, t.script())
		} else {
			together = append(together, t.script())
		}
	}
	w.traps = w.traps[count:]
	for range p.Random {
		together = slices.Insert(together, w.random.IntN(len(together)+1), w.randomScript())
	}
	half := len(together) / 2
	err = errors.Join(w.interleave(ctx, r, together[:half], 6), w.interleave(ctx, r, alone, 1), w.interleave(ctx, r, together[half:], 6))
	if err == nil && level == "logical" {
		err = decode(ctx, control, r.commits)
	}
	return r.commits, err
}

func (w *Workload) warmUp(ctx context.Context, r *runner, transactions int) error {
	early := opening.script()
	if err := errors.Join(r.step(ctx, early), r.step(ctx, early)); err != nil {
		return err
	}
	// The first commit marks the start of the span that is checked.
	scripts := []*script{{name: "start", steps: []string{"a: begin", "a: commit"}}}
	if err := w.interleave(ctx, r, scripts, 1); err != nil {
		return err
	}
	scripts = nil
	for range transactions {
		scripts = append(scripts, w.randomScript())
	}
	return errors.Join(w.interleave(ctx, r, scripts, 3), w.interleave(ctx, r, []*script{early}, 1))
}

// interleave runs scripts to their ends, taking each step from one of the first few at random.
func (w *Workload) interleave(ctx context.Context, r *runner, scripts []*script, width int) error {
	scripts = slices.Clone(scripts)
	for len(scripts) > 0 {
		i := w.random.IntN(min(width, len(scripts)))
		if err := r.step(ctx, scripts[i]); err != nil {
			return err
		}
		if len(scripts[i].steps) == 0 {
			scripts = slices.Delete(scripts, i, i+1)
		}
	}
	return nil
}

// script is a trap or a random transaction in progress.
type script struct {
	name     string
	steps    []string // those that remain
	mayFail  bool
	sessions map[string]*session
}

type session struct {
	conn         *pgconn.PgConn
	xid, subxid  uint32
	opaqueWrites int // the runner's count when the transaction began
}

func (t trap) script() *script {
	s := &script{name: t.name}
	for line := range strings.Lines(strings.TrimSpace(t.steps)) {
		s.steps = append(s.steps, strings.TrimSpace(line))
	}
	return s
}

// runner executes steps on one server and records the commits.
type runner struct {
	uri          string
	control      *pgconn.PgConn
	all, idle    []*pgconn.PgConn
	commits      []Commit
	opaqueWrites int // statements that wrote to the table of another access method
}

func (r *runner) close(ctx context.Context) {
	for _, conn := range append(r.all, r.control) {
		conn.Close(ctx)
	}
}

func (r *runner) session(ctx context.Context, s *script, name string) (*session, error) {
	if s.sessions[name] != nil {
		return s.sessions[name], nil
	}
	if len(r.idle) == 0 {
		conn, err := connect(ctx, r.uri)
		if err != nil {
			return nil, err
		}
		r.all, r.idle = append(r.all, conn), append(r.idle, conn)
		// The holder of a lock cannot proceed while this session waits, so the length of the wait decides nothing.
		if _, err := query(ctx, conn, "set lock_timeout = '10ms'"); err != nil {
			return nil, err
		}
	}
	if s.sessions == nil {
		s.sessions = map[string]*session{}
	}
	s.sessions[name], r.idle = &session{conn: r.idle[0]}, r.idle[1:]
	return s.sessions[name], nil
}

// step executes a script's next step.
func (r *runner) step(ctx context.Context, s *script) error {
	name, sql, _ := strings.Cut(s.steps[0], ": ")
	s.steps = s.steps[1:]
	ses, err := r.session(ctx, s, name)
	if err != nil {
		return err
	}
	err = r.execute(ctx, s.name, ses, sql)
	const lockNotAvailable = "55P03"
	if e, ok := errors.AsType[*pgconn.PgError](err); ok && s.mayFail && e.Code == lockNotAvailable {
		s.steps, err = []string{name + ": rollback"}, nil
	}
	if err != nil {
		return fmt.Errorf("%s: %s: %w", s.name, sql, err)
	}
	if len(s.steps) == 0 {
		for _, ses := range s.sessions {
			r.idle = append(r.idle, ses.conn)
		}
	}
	return nil
}

func (r *runner) execute(ctx context.Context, trap string, ses *session, sql string) (err error) {
	if strings.HasPrefix(sql, "begin") || strings.HasPrefix(sql, "vacuum") {
		ses.opaqueWrites = r.opaqueWrites
	}
	if strings.Contains(sql, "other_method") {
		r.opaqueWrites++
	}
	verb, rest, _ := strings.Cut(sql, " ")
	switch {
	case verb == "assert":
		if holds, err := value(ctx, ses.conn, "select "+rest); err != nil || holds != "t" {
			return errors.Join(errors.New("the trap was not set"), err)
		}
		return nil
	case verb == "subxid":
		ses.subxid, err = xidOf(ctx, ses.conn, rest)
		return err
	case verb == "prepare", verb == "commit" && !strings.HasPrefix(rest, "prepared"):
		if ses.xid, err = xidOf(ctx, ses.conn, "select pg_current_xact_id()::xid"); err != nil {
			return err
		}
	}
	if verb == "commit" || strings.HasPrefix(sql, "vacuum full") {
		return r.commit(ctx, trap, ses, sql)
	}
	_, err = query(ctx, ses.conn, sql)
	return err
}

// commit executes a statement that commits, and records the transaction.
func (r *runner) commit(ctx context.Context, trap string, ses *session, step string) (err error) {
	sql, words, _ := strings.Cut(step, " -- ")
	c := Commit{Trap: trap, XID: ses.xid, Subxid: ses.subxid, overlaps: ses.opaqueWrites != r.opaqueWrites}
	ses.subxid = 0
	for word := range strings.FieldsSeq(words) {
		switch word {
		case "ddl":
			c.ddl = true
		case "cancels":
			c.cancels = true
		case "unreadable":
			c.unreadable = true
		case "notable":
			c.notable = true
		default:
			kind, table, _ := strings.Cut(word, "=")
			c.events, c.notable = append(c.events, event{Kind: kind, Table: "public." + table}), true
		}
	}
	if c.Before, err = r.position(ctx); err != nil {
		return err
	}
	if _, err := query(ctx, ses.conn, sql); err != nil {
		return err
	}
	if c.After, err = r.position(ctx); err != nil {
		return err
	}
	if table, ok := strings.CutPrefix(sql, "vacuum full "); ok {
		if c.XID, err = xidOf(ctx, ses.conn, "select xmin from pg_class where oid = '"+table+"'::regclass"); err != nil {
			return err
		}
	}
	r.commits = append(r.commits, c)
	return nil
}

func (r *runner) position(ctx context.Context) (pg.LSN, error) {
	text, err := value(ctx, r.control, "select pg_current_wal_insert_lsn()")
	if err != nil {
		return 0, err
	}
	return pg.ParseLSN(text)
}

func xidOf(ctx context.Context, conn *pgconn.PgConn, sql string) (uint32, error) {
	text, err := value(ctx, conn, sql)
	if err != nil {
		return 0, err
	}
	xid, err := strconv.ParseUint(text, 10, 32)
	return uint32(xid), err
}
