package clone

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"net"
	"os"
	"path/filepath"
	"time"

	"github.com/jackc/pgx/v5/pgconn"

	"everpage/cmd/internal/session"
	"everpage/cmd/internal/socket"
	"everpage/pageapi"
	"everpage/wal/pg"
)

// Once runs fn with the configuration of connections to a clone as of a position, which is removed afterwards. Its
// prepared transactions are rolled back first. On a machine that cannot mount, the clone is a partial copy.
func (p *Pool) Once(ctx context.Context, at pageapi.Position, fn func(*pgconn.Config) error) error {
	r := p.Like
	r.supplied = true
	return p.once(ctx, r, at, func(_ *Clone, config *pgconn.Config) error { return fn(config) })
}

// OnceWithClone is Once for a caller that checks the whole clone. It gets the description, and never a partial copy.
func (p *Pool) OnceWithClone(ctx context.Context, at pageapi.Position, fn func(*Clone, *pgconn.Config) error) error {
	return p.once(ctx, p.Like, at, fn)
}

func (p *Pool) once(ctx context.Context, r Request, at pageapi.Position, fn func(*Clone, *pgconn.Config) error) (err error) {
	r.At, r.Name, r.Kind, r.Supervisor = at, fmt.Sprintf("once-%X-%d", uint64(at.LSN), time.Now().UnixNano()), KindPrivate, p.Supervisor
	c, err := Create(ctx, p.Pages, p.Home, r)
	if err != nil {
		return err
	}
	remove := func() { err = errors.Join(err, p.Supervisor.Remove(context.WithoutCancel(ctx), c.Name)) }
	lock, err := p.Home.claim(c.Name)
	if err != nil {
		remove()
		return err
	}
	defer lock.Close()
	if c.Partial {
		defer remove()
		return p.runPartial(ctx, c, fn)
	}
	if _, err := p.Supervisor.StartNew(ctx, c); err != nil { // which has removed the clone
		return err
	}
	defer remove()
	return p.runStarted(ctx, c, fn)
}

// runPartial starts a partial copy, and supplies its files while fn runs. A failure to do so is the result, whatever fn
// has made of its lost connections.
func (p *Pool) runPartial(ctx context.Context, c *Clone, fn func(*Clone, *pgconn.Config) error) (err error) {
	supplier, err := p.Home.startSupplier(ctx, c)
	if err != nil {
		return err
	}
	defer func() { err = cmp.Or(supplier.stop(), err) }()
	state, err := p.Supervisor.Start(ctx, c.Name)
	if err != nil {
		return err
	}
	supplier.started()
	return p.runStarted(ctx, state.Clone, fn)
}

// runStarted runs fn on a private clone that accepts connections.
func (p *Pool) runStarted(ctx context.Context, c *Clone, fn func(*Clone, *pgconn.Config) error) error {
	config, err := p.Home.config(c)
	if err != nil {
		return err
	}
	p.watchReads(c, config)
	if err := session.RollBackPrepared(ctx, config); err != nil {
		return err
	}
	err = withoutUnsorted(ctx, config, c, func() error { return fn(c, config) })
	return p.Home.explainDamage(c, err)
}

// claimedFile says that a command has locked its clone, so that a free lock proves the command's end. Without it, the
// command may have yet to take the lock.
const claimedFile = "claimed"

// claim ties a private clone to this process. The supervisor removes the clone once the returned file is closed.
func (h Home) claim(name string) (*os.File, error) {
	lock, err := lockInUse(h, name)
	if err != nil {
		return nil, err
	}
	if err := os.WriteFile(filepath.Join(h.dir(name), claimedFile), nil, 0o600); err != nil {
		return nil, errors.Join(err, lock.Close())
	}
	return lock, nil
}

func (h Home) claimed(name string) bool {
	_, err := os.Lstat(filepath.Join(h.dir(name), claimedFile))
	return err == nil
}

// Ready finds out whether this machine can run clones of a major, before one is made.
func (p *Pool) Ready(ctx context.Context, major pg.Major) error {
	r := p.Like
	r.Name = "once"
	if _, err := r.check(ctx, p.Home); err != nil {
		return err
	}
	_, err := FindServer(ctx, major, r.Bin)
	return err
}

// config is how the clone's superuser connects.
func (h Home) config(c *Clone) (*pgconn.Config, error) {
	config, err := pgconn.ParseConfig("")
	if err != nil {
		return nil, err
	}
	config.Host, config.Port = filepath.Dir(h.socket(c)), uint16(c.SocketPort())
	config.User, config.Database, config.Password = c.Superuser, cmp.Or(c.Reachable, "template1"), ""
	config.TLSConfig, config.Fallbacks = nil, nil
	path := h.socket(c)
	config.DialFunc = func(ctx context.Context, _, _ string) (net.Conn, error) { return socket.Dial(ctx, path) }
	config.RuntimeParams = session.Params(c.Major)
	if c.Kind() == KindWriter {
		config.RuntimeParams["synchronous_commit"] = "local"
	}
	return config, nil
}

// The setting that keeps triggers from running at a login, and the major that brought both.
const (
	eventTriggers   = "event_triggers"
	noTriggersSince = 17
)
