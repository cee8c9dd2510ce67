package backend

import (
	"context"
	"log/slog"
	"sync"

	"everpage/cmd/compute/clone"
	"everpage/cmd/compute/endpoint/rights"
	"everpage/cmd/compute/endpoint/sqlproxy"
	"everpage/pageapi"
	"everpage/wal/pg"
)

// source implements sqlproxy.Source for a source or a branch.
type source struct {
	cluster *Cluster
	name    string
	client  *pageapi.Client
	log     *slog.Logger

	mu     sync.Mutex
	warned string // the last warning about pg_hba.conf, which is not repeated
}

func (s *source) Close() {
	s.cluster.mu.Lock()
	defer s.cluster.mu.Unlock()
	delete(s.cluster.byName, s.name)
	s.client.Close()
}

func (s *source) Kept(m sqlproxy.Moment) bool { return s.cluster.Pool.Has(s.name, positionOf(m)) }

func positionOf(m sqlproxy.Moment) pageapi.Position {
	return pageapi.Position{Branch: m.Branch, LSN: m.LSN}
}

// marked is an error that keeps its text, and also matches one of package sqlproxy.
type marked struct {
	error
	mark error
}

func (e marked) Unwrap() []error { return []error{e.error, e.mark} }

func (s *source) Now(ctx context.Context) (sqlproxy.Moment, error) {
	ctx, cancel := context.WithTimeout(ctx, s.cluster.Timeout)
	defer cancel()
	_, at, err := s.client.Catalogs(ctx, pageapi.Position{})
	if code := pageapi.CodeOf(err); code == pageapi.NotFound || code == pageapi.OutOfWindow {
		err = marked{err, sqlproxy.ErrNoData}
	}
	return sqlproxy.Moment{Branch: at.Branch, LSN: at.LSN}, err
}

func (s *source) Rights(ctx context.Context, m sqlproxy.Moment, database pg.Oid) (*rights.State, error) {
	ctx, cancel := context.WithTimeout(ctx, s.cluster.Timeout)
	defer cancel()
	catalogs, at, err := s.client.Catalogs(ctx, positionOf(m))
	if err != nil {
		return nil, err
	}
	return rights.Read(ctx, catalogs, at.LSN, database)
}

func (s *source) Open(ctx context.Context, d sqlproxy.Demand) (*sqlproxy.Server, error) {
	pool := s.cluster.Pool
	c, release, err := pool.Open(ctx, clone.Demand{
		Source: s.name, Pages: s.client, At: positionOf(d.Moment), Last: d.Last,
		Role: d.Role, Account: d.Account, Untrusted: d.Untrusted, Database: d.Database, Restrict: d.Restrict,
	})
	if err != nil {
		return nil, err
	}
	return &sqlproxy.Server{
		Socket: pool.Socket(c), WasWritten: c.WasWritten(), Notes: c.Notes,
		Keep:   "everpage clone keep " + c.Name + s.cluster.CloneFlags,
		Retire: func() { pool.Retire(c) }, Lost: func() { pool.Lost(c) }, Release: release,
	}, nil
}
