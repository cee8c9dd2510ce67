package clone

import (
	"context"
	"crypto/sha256"
	"encoding/json"
	"errors"
	"fmt"
	"io/fs"
	"maps"
	"os"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"github.com/jackc/pgx/v5/pgconn"

	"everpage/cmd/internal/session"
	"everpage/pageapi"
	"everpage/wal/disk"
)

// How long a shared clone stays that nobody is connected to.
const (
	unusedFor  = 5 * time.Minute
	writtenFor = 24 * time.Hour // somebody may come back for what was written
	lookEvery  = 30 * time.Second
)

// Pool hands out clones for sessions that name a moment. Sessions at the same LSN and with the same restriction share
// one, until somebody writes to it: whoever comes later gets a fresh one.
type Pool struct {
	Home       Home
	Supervisor *Client
	Pages      *pageapi.Client // for Once; a Demand brings its own
	Like       Request         // what all clones of the pool have in common
	MaxServers int             // shared clones of the home that may run at once; zero: DefaultMaxServers

	adding   sync.Mutex   // held while a place is found and taken
	creating atomic.Int32 // clones that have a place, but no description yet

	mu      sync.Mutex
	opening map[variant]chan struct{} // closed when the session that looks for such a clone has one
	handed  map[variant]handed
	retired map[string]bool           // clones by name that are not shared any more
	users   map[string]map[string]int // sessions by clone and role
	unread  map[string]string         // messages of private clones about pages that they could not read, with any known cause
}

// Demand describes the clone that a session needs.
type Demand struct {
	Source         string
	Pages          *pageapi.Client // of that source
	At             pageapi.Position
	Last           time.Time // of the last commit before it
	Role, Database string
	Untrusted      bool   // the session is a developer's, so the clone must have its sandbox
	Account        string // that the limits count in place of Role; may be empty
	Restrict       string // SQL that a superuser runs in the database before any session begins; may be empty
}

// variant is what the sessions that share a clone have in common.
type variant struct {
	source      string
	at          pageapi.Position
	restriction string // a digest; empty for a clone that is as its source was
}

func (d Demand) variant() variant {
	if d.Restrict == "" {
		return variant{source: d.Source, at: d.At}
	}
	return variant{d.Source, d.At, fmt.Sprintf("%x", sha256.Sum256([]byte(d.Database+"\x00"+d.Restrict)))}
}

// user is the role as the limits count it: roles of different sources have nothing in common.
func (d Demand) user() string {
	if d.Account != "" {
		return d.Account
	} else if d.Source == pageapi.DefaultSource {
		return d.Role
	}
	return d.Source + "/" + d.Role
}

// isAt reports whether a clone is of a position in a source.
func (c *Clone) isAt(source string, at pageapi.Position) bool {
	return c.SourceName() == source && c.Branch == at.Branch && c.LSN == at.LSN
}

// prefix is the name of such a clone without its number.
func (v variant) prefix() string {
	prefix := fmt.Sprintf("sql-%d-%X-", v.at.Branch, uint64(v.at.LSN))
	if v.restriction != "" {
		prefix += "r"
	}
	return prefix
}

// sharing is what the pool knows of a clone beyond its description. Clones of older releases have none.
type sharing struct {
	Role        string `json:"role"`                  // whose session had it made
	Restriction string `json:"restriction,omitempty"` // set once it is committed
	NextXID     uint64 `json:"next_xid,omitempty"`    // after the restriction
}

func sharingFile(h Home, name string) string { return filepath.Join(h.dir(name), "shared.json") }

// readSharing returns the zero value if the file is absent or unreadable. A restricted clone then matches no demand.
func readSharing(h Home, name string) (s sharing) {
	if b, err := os.ReadFile(sharingFile(h, name)); err != nil || json.Unmarshal(b, &s) != nil {
		return sharing{}
	}
	return s
}

func putSharing(h Home, name string, s sharing) error {
	return writeJSON(disk.Swap, sharingFile(h, name), s)
}

// untouched returns the clone with the next transaction ID that it has as long as no session has written to it.
func untouched(h Home, c *Clone) *Clone {
	copied := *c
	copied.NextXID = max(c.NextXID, readSharing(h, c.Name).NextXID)
	return &copied
}

// handed is a clone that was handed out, and when the supervisor was asked for it.
type handed struct {
	clone *Clone
	asked time.Time
}

// askAgain is how long a clone is handed out without asking the supervisor, for which it was used just now. It is much shorter than unusedFor.
const askAgain = 20 * time.Second

// Open returns a running clone that nobody was seen to write to. The session counts as its user until release is called.
func (p *Pool) Open(ctx context.Context, d Demand) (c *Clone, release func(), err error) {
	v := d.variant()
	unlock, err := p.lock(ctx, v)
	if err != nil {
		return nil, nil, err
	}
	defer unlock()
	if c = p.again(v); c != nil {
		if release, err = p.use(c.Name, d.user()); !errors.Is(err, errRetired) {
			return c, release, err
		}
	}
	ctx = context.WithoutCancel(ctx) // others wait for it, too
	if c, release, err = p.find(ctx, v, d); errors.Is(err, fs.ErrNotExist) {
		c, release, err = p.make(ctx, v, d)
	}
	if err != nil {
		return nil, nil, err
	}
	c = untouched(p.Home, c)
	p.mu.Lock()
	defer p.mu.Unlock()
	maps.DeleteFunc(p.handed, func(_ variant, h handed) bool { return time.Since(h.asked) > askAgain })
	if !c.Alone {
		p.handed[v] = handed{c, time.Now()}
	}
	return c, release, nil
}

// lock lets one session at a time look for a clone of a variant, so that those who wait find the one that it made.
func (p *Pool) lock(ctx context.Context, v variant) (unlock func(), err error) {
	for {
		p.mu.Lock()
		if p.opening == nil {
			p.opening, p.handed, p.retired, p.users = map[variant]chan struct{}{}, map[variant]handed{}, map[string]bool{}, map[string]map[string]int{}
		}
		done, busy := p.opening[v]
		if !busy {
			done = make(chan struct{})
			p.opening[v] = done
			p.mu.Unlock()
			return func() {
				p.mu.Lock()
				defer p.mu.Unlock()
				delete(p.opening, v)
				close(done)
			}, nil
		}
		p.mu.Unlock()
		select {
		case <-done:
		case <-ctx.Done():
			return nil, context.Cause(ctx)
		}
	}
}

// again is the clone that was handed out last, if sessions still share it.
func (p *Pool) again(v variant) *Clone {
	p.mu.Lock()
	h, ok := p.handed[v]
	p.mu.Unlock()
	if !ok || time.Since(h.asked) > askAgain {
		return nil
	}
	now, err := p.Home.Get(h.clone.Name)
	if err != nil || now.Kind() != KindShared || now.Stopped || !now.Created.Equal(h.clone.Created) ||
		!now.isAt(v.source, v.at) || readSharing(p.Home, now.Name).Restriction != v.restriction {
		return nil
	}
	return h.clone
}

// shared lists the shared clones of the home, those of other processes included.
func (p *Pool) shared() (list []*Clone, err error) {
	names, err := p.Home.names()
	for _, name := range names {
		if c, err := p.Home.Get(name); err == nil && c.Kind() == KindShared {
			list = append(list, c)
		}
	}
	return list, err
}

// find returns an existing clone, or fs.ErrNotExist.
func (p *Pool) find(ctx context.Context, v variant, d Demand) (*Clone, func(), error) {
	all, err := p.shared()
	if err != nil {
		return nil, nil, err
	}
	for _, c := range all {
		_, err := strconv.Atoi(strings.TrimPrefix(c.Name, v.prefix()))
		if err != nil || c.Alone || c.Stopped || !c.isAt(v.source, v.at) || readSharing(p.Home, c.Name).Restriction != v.restriction {
			continue
		}
		if d.Untrusted && c.Network { // an earlier release has made it
			continue
		}
		release, err := p.use(c.Name, d.user())
		if errors.Is(err, errRetired) {
			continue
		}
		if err != nil {
			return nil, nil, err
		}
		// The supervisor counts from now that it is used.
		if s, err := p.Supervisor.Start(ctx, c.Name); err == nil && s.State != Lost {
			return s.Clone, release, nil
		}
		release()
	}
	return nil, nil, fs.ErrNotExist
}

// make creates and starts a clone, and restricts it.
func (p *Pool) make(ctx context.Context, v variant, d Demand) (*Clone, func(), error) {
	c, release, err := p.add(ctx, v, d)
	if err != nil {
		return nil, nil, err
	}
	s, err := p.Supervisor.StartNew(ctx, c)
	if err == nil && d.Restrict != "" {
		if err = p.restrict(ctx, s.Clone, v, d); err != nil {
			err = errors.Join(fmt.Errorf("could not apply the current privileges to the clone: %w", err), p.Supervisor.Remove(ctx, c.Name))
		}
	}
	if err != nil {
		release()
		return nil, nil, err
	}
	return s.Clone, release, nil // which knows what the supervisor has written to it
}

func (p *Pool) restrict(ctx context.Context, c *Clone, v variant, d Demand) error {
	config, err := p.Home.config(c)
	if err != nil {
		return err
	}
	config.Database = d.Database
	// Only a prepared transaction can hold a lock here, and it never ends.
	maps.Copy(config.RuntimeParams, map[string]string{"lock_timeout": "5s", "jit": "off", "synchronous_commit": "on"})
	conn, err := pgconn.ConnectConfig(ctx, config)
	if err != nil {
		return err
	}
	defer conn.Close(ctx)
	if err := session.Exec(ctx, conn, d.Restrict); err != nil {
		return err
	}
	rows, err := session.Query(ctx, conn, nextXIDQuery)
	if err != nil {
		return err
	}
	next, err := strconv.ParseUint(rows[0][0], 10, 64)
	if err != nil {
		return err
	}
	return putSharing(p.Home, c.Name, sharing{d.user(), v.restriction, next})
}

// Lost has the supervisor look after a clone whose server does not answer, when it is wanted next.
func (p *Pool) Lost(c *Clone) {
	p.mu.Lock()
	defer p.mu.Unlock()
	maps.DeleteFunc(p.handed, func(_ variant, h handed) bool { return h.clone.Name == c.Name })
}

// Retire stops handing out a clone, because somebody wrote to it or it takes no more sessions.
func (p *Pool) Retire(c *Clone) {
	p.mu.Lock()
	defer p.mu.Unlock()
	p.retired[c.Name] = true
}

// Has tells whether there is a clone as of a position that sessions share.
func (p *Pool) Has(source string, at pageapi.Position) bool {
	all, _ := p.shared()
	return slices.ContainsFunc(all, func(c *Clone) bool { return c.isAt(source, at) })
}

// Socket is the path of a clone's Unix socket.
func (p *Pool) Socket(c *Clone) string { return p.Home.socket(c) }

// WasWritten is a query that any role can ask. It tells whether the clone has given out a transaction number, also to one that is still open, or ended one that was prepared.
func (c *Clone) WasWritten() string {
	if c.Alone { // nobody else has been there
		return "SELECT false"
	}
	return c.writtenQuery()
}

func (c *Clone) writtenQuery() string {
	// The age of a number is how many were given out from it on (GetStableLatestTransactionId). A new session has to wait for this query, and this is the shortest.
	query := fmt.Sprintf("SELECT pg_catalog.age('%d'::pg_catalog.xid) OPERATOR(pg_catalog.<>) 0", uint32(c.NextXID))
	if c.Prepared > 0 {
		query += fmt.Sprintf(" OR (SELECT count(*) FROM pg_catalog.pg_locks WHERE locktype = 'transactionid' AND mode = 'ExclusiveLock') <> %d", c.Prepared)
	}
	return query
}

// queryRow runs a query that returns one row, in a new session of the superuser.
func (h Home) queryRow(ctx context.Context, c *Clone, sql string) ([]string, error) {
	config, err := h.config(c)
	if err != nil {
		return nil, err
	}
	conn, err := pgconn.ConnectConfig(ctx, config)
	if err != nil {
		return nil, err
	}
	defer conn.Close(ctx)
	rows, err := session.Query(ctx, conn, sql)
	if err != nil {
		return nil, err
	}
	return rows[0], nil
}

// written reports whether a session has written to a clone.
func (h Home) written(ctx context.Context, c *Clone) (bool, error) {
	row, err := h.queryRow(ctx, c, untouched(h, c).writtenQuery())
	return err == nil && row[0] == "t", err
}

const nextXIDQuery = "SELECT pg_snapshot_xmax(pg_current_snapshot())"

// nextXID is the next transaction number that a clone gives out, with its epoch.
func (h Home) nextXID(ctx context.Context, c *Clone) (uint64, error) {
	row, err := h.queryRow(ctx, c, nextXIDQuery)
	if err != nil {
		return 0, err
	}
	return strconv.ParseUint(row[0], 10, 64)
}
