package datadir

import (
	"context"
	"fmt"

	"everpage/pageapi/pgcatalog"
	"everpage/wal/pg"
)

// Catalogs provides the data for reading system catalogs without a server. Its methods behave like those of Source.
type Catalogs interface {
	Cluster(ctx context.Context, at pg.LSN) (*Cluster, error)
	ReadBlocks(ctx context.Context, fork pg.RelFork, first pg.BlockNumber, at pg.LSN, dst []byte) error
	// Blocks returns the size of a relation fork.
	Blocks(ctx context.Context, fork pg.RelFork, at pg.LSN) (pg.BlockNumber, error)
}

// Past reads a lineage at any LSN. It is pgcatalog.History with the Cluster of this package.
type Past interface {
	Catalogs
	Versions(ctx context.Context, page pg.PageKey, at pg.LSN, fn func(end pg.LSN, record string) bool) error
	Ended(ctx context.Context, xid pg.TransactionID) (m pgcatalog.Moment, ok bool, err error)
	EndedAt(ctx context.Context, end pg.LSN) (m pgcatalog.Moment, ok bool, err error)
}

// CatalogSource adapts src to package pgcatalog.
func CatalogSource(src Catalogs) pgcatalog.Source { return catalogSource{src} }

type catalogSource struct{ Catalogs }

func (s catalogSource) Cluster(ctx context.Context, at pg.LSN) (*pgcatalog.Cluster, error) {
	c, err := s.Catalogs.Cluster(ctx, at)
	if err != nil {
		return nil, err
	}
	return c.catalogs(), nil
}

// catalogs returns the part of c that locates the catalogs.
func (c *Cluster) catalogs() *pgcatalog.Cluster {
	return &pgcatalog.Cluster{
		Major:     c.Control.Major,
		Databases: convert(c.Databases, func(d Database) pgcatalog.Directory { return pgcatalog.Directory{Spc: d.Spc, DB: d.DB} }),
		RelMaps:   c.RelMaps,
	}
}

func convert[From, To any](list []From, fn func(From) To) (out []To) {
	for _, x := range list {
		out = append(out, fn(x))
	}
	return out
}

// CatalogHistory adapts past to package pgcatalog.
func CatalogHistory(past Past) pgcatalog.History { return catalogHistory{past} }

type catalogHistory struct{ Past }

func (h catalogHistory) Cluster(ctx context.Context, at pg.LSN) (*pgcatalog.Cluster, error) {
	return catalogSource{h.Past}.Cluster(ctx, at)
}

// listedPages is a pgcatalog.Pages that looks sizes up in a list.
type listedPages struct {
	BlockReader
	sizes map[pg.RelFork]pg.BlockNumber
}

func (p listedPages) Blocks(_ context.Context, fork pg.RelFork, _ pg.LSN) (pg.BlockNumber, error) {
	blocks, ok := p.sizes[fork]
	if !ok {
		return 0, fmt.Errorf("catalog %s does not exist", fork.RelFileLocator)
	}
	return blocks, nil
}
