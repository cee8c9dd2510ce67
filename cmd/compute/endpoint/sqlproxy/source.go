package sqlproxy

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
	"sync"
	"time"

	"everpage/cmd/compute/endpoint/rights"
	"everpage/wal/pg"
)

const defaultSource = "default"

// ErrNoData says that a source has no state that could be read yet.
var ErrNoData = errors.New("the source has no data")

// source has all that is keyed by an LSN, an OID or a target. Two sources may be copies of one system.
type source struct {
	Source
	name      string
	proxy     *Proxy
	fixed     moments
	caches    caches
	backups   backups
	exporters exporters

	// For a branch, under sources.mu.
	borrowers int
	closing   *time.Timer
}

// sources are those that clients have used, by name.
type sources struct {
	mu   sync.Mutex
	open map[string]*source
}

func (p *Proxy) source(name string) (*source, error) {
	p.sources.mu.Lock()
	defer p.sources.mu.Unlock()
	return p.sourceLocked(name)
}

// branchLinger is how long the past of a branch stays open without a session. It outlasts the fixed moments.
const branchLinger = 10 * time.Minute

// borrow is source for a branch. Those come and go, so it is closed some time after the last call of done.
func (p *Proxy) borrow(name string) (src *source, done func(), err error) {
	p.sources.mu.Lock()
	defer p.sources.mu.Unlock()
	if src, err = p.sourceLocked(name); err != nil {
		return nil, nil, err
	}
	if src.borrowers++; src.closing == nil {
		src.closing = time.AfterFunc(branchLinger, func() {
			p.sources.mu.Lock()
			defer p.sources.mu.Unlock()
			if src.borrowers == 0 && p.sources.open[name] == src {
				delete(p.sources.open, name)
				src.Close()
			}
		})
	}
	return src, func() {
		p.sources.mu.Lock()
		defer p.sources.mu.Unlock()
		src.borrowers--
		src.closing.Reset(branchLinger)
	}, nil
}

func (p *Proxy) sourceLocked(name string) (*source, error) {
	if src := p.sources.open[name]; src != nil {
		return src, nil
	}
	s, err := p.Source(name)
	if err != nil {
		return nil, err
	}
	if p.sources.open == nil {
		p.sources.open = map[string]*source{}
	}
	p.sources.open[name] = &source{Source: s, name: name, proxy: p}
	return p.sources.open[name], nil
}

// Implied is the source of clients that name none; empty if they must name one.
func Implied(names []string) string {
	switch {
	case len(names) == 0, slices.Contains(names, defaultSource):
		return defaultSource
	case len(names) == 1:
		return names[0]
	}
	return ""
}

// unknownSource is not shown to the client, who has not logged in.
type unknownSource struct{ name string }

func (e *unknownSource) Error() string {
	return fmt.Sprintf("source %.80q does not exist, was removed, or is not served here", e.name)
}

func sourceHint(name string) string {
	return fmt.Sprintf("Set options='-c everpage.source=%s', and specify the database without its source.", name)
}

// choose finds the source of a session, and takes it off the name of the database. A database of the implied source comes
// before a source of the same name, so that a new source does not take over its connections.
func (p *Proxy) choose(ctx context.Context, names []string, w *wanted) (*source, error) {
	implied := Implied(names)
	prefix, rest, slash := strings.Cut(w.path, "/")
	switch {
	case w.source != "" && w.source != implied && !slices.Contains(names, w.source):
		return nil, &unknownSource{w.source}
	case w.source != "":
		return p.source(w.source)
	case slash && (w.replication || slices.Contains(names, prefix)): // replication would ignore a misspelled source
	case implied != "":
		return p.source(implied)
	case slash:
		return nil, &unknownSource{prefix}
	default:
		if _, branch := splitLogin(w.login); branch != "" && w.target == "" && !w.replication {
			return nil, &unknownSource{branch}
		}
		return nil, &TargetError{errors.New("no source specified, and the cluster has several"), "Connect to 'SOURCE/DATABASE@TARGET', or set options='-c everpage.source=SOURCE'."}
	}
	if implied != "" {
		src, err := p.source(implied)
		if err != nil {
			return nil, err
		}
		if has, err := src.hasDatabase(ctx, w.database, time.Now()); err != nil {
			return nil, &refusal{codeNoServer, fmt.Sprintf("could not determine whether %q is the name of a database: %v", w.database, err), sourceHint("SOURCE")}
		} else if has {
			return src, nil
		}
	}
	if !slices.Contains(names, prefix) {
		return nil, &unknownSource{prefix}
	}
	w.prefixed, w.database = true, truncated(cmp.Or(rest, w.user))
	return p.source(prefix)
}

// otherWait is how long a session waits for a source other than its own.
const otherWait = 2 * time.Second

// briefly returns the result of ask, or else that of late after otherWait. ask is not cancelled: sessions share its readings.
func briefly[T any](p *Proxy, ask, late func() T) T {
	answer := make(chan T, 1)
	p.running.Go(func() { answer <- ask() })
	select {
	case v := <-answer:
		return v
	case <-time.After(otherWait):
		return late()
	}
}

func (src *source) hasDatabase(ctx context.Context, name string, since time.Time) (bool, error) {
	state, err := src.globals(ctx, since)
	return has(state, name), err
}

// hasRole reports whether the source is known to have a role.
func (src *source) hasRole(ctx context.Context, name string) (exists bool) {
	if state, _ := src.globals(ctx, time.Now()); state != nil {
		_, exists = state.Role(name)
	}
	return exists
}

// globals returns the roles and databases at some time after since; nil if there are none. While the source does not
// respond, the last reading counts.
func (src *source) globals(ctx context.Context, since time.Time) (*rights.State, error) {
	read := func() error {
		_, err := src.today(ctx, 0, since)
		return err
	}
	var err error
	if src.caches.lastRoles.Load() == nil {
		err = read()
	} else {
		_ = briefly(src.proxy, read, func() error { return nil })
	}
	if errors.Is(err, ErrNoData) {
		return nil, nil
	}
	return src.caches.lastRoles.Load(), err
}

func has(state *rights.State, database string) bool {
	if state == nil {
		return false
	}
	_, exists := state.Database(database)
	return exists
}

// databaseAt is a name that a session has used at a moment of its source.
type databaseAt struct {
	place
	implied, name, target string
}

// checkUnambiguous refuses SOURCE/DATABASE if that may have meant a database before the source was added: one that the
// implied source had at the target, or, if none is implied any more, one that any source has. choose cannot do this,
// because a client must log in before its target is resolved.
func (src *source) checkUnambiguous(ctx context.Context, names []string, w wanted, m Moment) error {
	p, name, implied := src.proxy, truncated(w.path), Implied(names)
	ask := func() bool { return p.anyHas(ctx, names, name) }
	if implied != "" {
		ask = func() bool { return p.hadAt(ctx, implied, name, w) }
	}
	found, _ := src.caches.hadDatabase.get(databaseAt{place{m.Branch, m.LSN}, implied, name, w.target}, func() (bool, error) {
		return briefly(p, ask, func() bool { return false }), nil
	})
	if found {
		return &TargetError{fmt.Errorf("database name %q is ambiguous: it is also the whole name of a database", name), sourceHint("SOURCE")}
	}
	return nil
}

// hadAt reports whether a source is known to have had a database at a session's target.
func (p *Proxy) hadAt(ctx context.Context, source, database string, w wanted) bool {
	src, err := p.source(source)
	if err != nil {
		return false
	}
	now, err := src.Now(ctx)
	if lsn, notLSN := pg.ParseLSN(w.target); err != nil || notLSN == nil && lsn > now.LSN { // a read would wait for it
		return false
	}
	m, err := src.Resolve(ctx, w.target, w.zone)
	if err != nil {
		return false
	}
	then, _ := src.rightsAt(ctx, m, 0)
	return has(then, database)
}

// anyHas reports whether one of the sources is known to have a database. Their lists may be a minute old.
func (p *Proxy) anyHas(ctx context.Context, sources []string, database string) bool {
	answers, since := make(chan bool, len(sources)), time.Now().Add(-time.Minute)
	for _, name := range sources {
		p.running.Go(func() {
			found := false
			if src, err := p.source(name); err == nil {
				found, _ = src.hasDatabase(ctx, database, since)
			}
			answers <- found
		})
	}
	for range sources {
		if <-answers {
			return true
		}
	}
	return false
}
