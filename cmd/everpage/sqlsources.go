package main

import (
	"context"
	"log/slog"
	"slices"
	"sync"
	"time"

	"everpage/cmd/clone"
	"everpage/cmd/internal/endpoint/rights"
	"everpage/cmd/internal/endpoint/sqlproxy"
	"everpage/pageapi"
	"everpage/wal/pg"
)

// sqlSources connects everpage sql to the sources of a cluster. They share one pool of clones, and so its limits.
type sqlSources struct {
	g       *globals
	hba     string
	log     *slog.Logger
	cluster *pageapi.Client
	pool    *clone.Pool

	mu     sync.Mutex
	byName map[string]*sqlSource
}

// sqlSource has the functions of a sqlproxy.Source.
type sqlSource struct {
	hbaSource
	name string
	pool *clone.Pool
}

func newSQLSources(g *globals, f *sqlFlags, log *slog.Logger) (s *sqlSources, err error) {
	s = &sqlSources{g: g, hba: f.hba, log: log, byName: map[string]*sqlSource{}}
	if s.pool, err = f.pool(g, nil); err != nil {
		return nil, err
	}
	s.pool.MaxServers = f.maxServers
	s.cluster, err = g.clientFor(pageapi.DefaultSource)
	return s, err
}

func (s *sqlSources) close() {
	s.cluster.Close()
	s.mu.Lock()
	defer s.mu.Unlock()
	for _, src := range s.byName {
		src.client.Close()
	}
}

// names lists the sources that clients may use.
func (s *sqlSources) names(ctx context.Context) ([]string, error) {
	if s.g.source != "" {
		return []string{s.g.source}, nil
	}
	ctx, cancel := context.WithTimeout(ctx, s.g.timeout)
	defer cancel()
	list, err := sourcesOf(ctx, s.cluster)
	return usableNames(list), err
}

// announce warns at the start if the rules of the implied source are not known, and fails if --source does not exist. It
// does not wait long for a node.
func (s *sqlSources) announce(ctx context.Context) error {
	ctx, cancel := context.WithTimeout(ctx, 5*time.Second)
	defer cancel()
	list, err := sourcesOf(ctx, s.cluster)
	names := usableNames(list)
	if name := s.g.source; name != "" {
		if err == nil && name != pageapi.DefaultSource && !slices.Contains(names, name) {
			return pageapi.Errorf(pageapi.NotFound, `source %q does not exist; run "everpage source list" to see the sources`, name)
		}
		names = []string{name}
	}
	name := sqlproxy.Implied(names)
	if name == "" {
		return nil
	}
	src, err := s.get(name)
	if err == nil {
		src.announce(ctx)
	}
	return err
}

func (s *sqlSources) get(name string) (*sqlSource, error) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if src := s.byName[name]; src != nil {
		return src, nil
	}
	client, err := s.g.clientFor(name)
	if err != nil {
		return nil, err
	}
	log := s.log
	if name != pageapi.DefaultSource {
		log = log.With("source", name)
	}
	s.byName[name] = &sqlSource{hbaSource{file: s.hba, client: client, timeout: s.g.timeout, log: log}, name, s.pool}
	return s.byName[name], nil
}

func (s *sqlSources) open(name string) (sqlproxy.Source, error) {
	src, err := s.get(name)
	if err != nil {
		return sqlproxy.Source{}, err
	}
	return sqlproxy.Source{
		HBA: src.rules, Now: src.now, Rights: src.rights, Resolve: src.resolve, Open: src.server, WAL: walOf{src.client},
		Backup: func(ctx context.Context, m sqlproxy.Moment) (*sqlproxy.Backup, error) {
			return backupOf(ctx, src.client, positionOf(m))
		},
		Kept: func(m sqlproxy.Moment) bool { return s.pool.Has(name, positionOf(m)) },
		Close: func() {
			s.mu.Lock()
			defer s.mu.Unlock()
			delete(s.byName, name)
			src.client.Close()
		},
	}, nil
}

func positionOf(m sqlproxy.Moment) pageapi.Position {
	return pageapi.Position{Branch: m.Branch, LSN: m.LSN}
}

// noData marks an error as sqlproxy.ErrNoData, and keeps its text.
type noData struct{ error }

func (e noData) Unwrap() []error { return []error{e.error, sqlproxy.ErrNoData} }

func (s *sqlSource) now(ctx context.Context) (sqlproxy.Moment, error) {
	ctx, cancel := context.WithTimeout(ctx, s.timeout)
	defer cancel()
	_, at, err := s.client.Catalogs(ctx, pageapi.Position{})
	if code := pageapi.CodeOf(err); code == pageapi.NotFound || code == pageapi.OutOfWindow {
		err = noData{err}
	}
	return sqlproxy.Moment{Branch: at.Branch, LSN: at.LSN}, err
}

func (s *sqlSource) rights(ctx context.Context, m sqlproxy.Moment, database pg.Oid) (*rights.State, error) {
	ctx, cancel := context.WithTimeout(ctx, s.timeout)
	defer cancel()
	catalogs, at, err := s.client.Catalogs(ctx, positionOf(m))
	if err != nil {
		return nil, err
	}
	return rights.Read(ctx, catalogs, at.LSN, database)
}

func (s *sqlSource) server(ctx context.Context, d sqlproxy.Demand) (*sqlproxy.Server, error) {
	c, release, err := s.pool.Open(ctx, clone.Demand{
		Source: s.name, Pages: s.client, At: positionOf(d.Moment), Last: d.Last, Role: d.Role, Account: d.Account, Database: d.Database, Restrict: d.Restrict,
	})
	if err != nil {
		return nil, err
	}
	keep := "everpage clone keep " + c.Name
	if home := string(s.pool.Home); home != defaultClones() {
		keep += " --clones " + shellQuote(home)
	}
	return &sqlproxy.Server{
		Socket: s.pool.Socket(c), WasWritten: c.WasWritten(), Keep: keep, Notes: c.Notes,
		Retire: func() { s.pool.Retire(c) }, Lost: func() { s.pool.Lost(c) }, Release: release,
	}, nil
}
