package main

import (
	"context"
	"errors"
	"fmt"
	"strings"
	"time"

	"github.com/spf13/pflag"

	"everpage/pageapi"
	"everpage/pageapi/datadir"
	"everpage/wal/pg"
)

const relHelp = `REL is the name that the relation had at the target LSN, written as in psql: shop.public.orders. The
shorter forms public.orders and orders work if they are unambiguous; --database selects the
database. REL can also be a path as printed by pg_relation_filepath() (base/5/16384, global/1262,
pg_tblspc/16500/PG_15_202209061/5/16384), or tablespace/database/relation by number (1663/5/16384).`

// relFlags are those of commands that take a REL.
type relFlags struct {
	fork, database string
}

func (r *relFlags) flags(f *pflag.FlagSet) {
	f.StringVar(&r.fork, "fork", "main", "relation `fork`: main, fsm, vm or init")
	f.StringVar(&r.database, "database", "", "`name` of the database that contains REL")
}

// relArg is a REL as it was written: a file, or a name.
type relArg struct {
	file pg.RelFork
	name datadir.RelName // if it has a relation
}

// parse finds mistakes before a node is asked.
func (r *relFlags) parse(text string) (relArg, error) {
	var a relArg
	fork, err := pg.ParseFork(r.fork)
	if err != nil {
		return a, usageError{err}
	}
	a.file.Fork = fork
	if strings.Contains(text, "/") && !strings.Contains(text, `"`) {
		a.file.RelFileLocator, err = pg.ParseRel(text)
	} else {
		a.name, err = datadir.ParseRelName(text)
	}
	switch {
	case err != nil:
		return a, usageError{err}
	case r.database == "" || a.name.Relation == "" || a.name.Database == r.database:
	case a.name.Database != "":
		return a, usageError{fmt.Errorf("%s is in database %s, but --database specifies %s", text, a.name.Database, r.database)}
	default:
		a.name.Database = r.database
	}
	return a, nil
}

// relation is a relation fork, and what it is called; empty if that can't be told.
type relation struct {
	pg.RelFork
	name string
}

// title names the relation for people.
func (r relation) title() string {
	if r.name == "" {
		return r.String()
	}
	if r.Fork != pg.MainFork {
		return r.name + ", " + r.Fork.String() + " fork"
	}
	return r.name
}

// about adds the relation's name to an error, which tells its file only.
func (r relation) about(err error) error {
	if err == nil || r.name == "" {
		return err
	}
	return fmt.Errorf("%s: %w", r.title(), err)
}

// find looks the relation up at a position, and returns the position at which it did: the newest LSN is one that can be named then.
func (a relArg) find(ctx context.Context, c *pageapi.Client, at pageapi.Position) (relation, pageapi.Position, error) {
	r := relation{RelFork: a.file}
	if a.name.Relation == "" {
		r.name = nameOf(ctx, c, at, a.file.RelFileLocator)
		return r, at, nil
	}
	named, settled, err := a.lookup(ctx, c, at)
	if err != nil {
		return r, at, err
	}
	if !named.HasStorage {
		return r, at, usageError{fmt.Errorf("%s is a %s and has no pages of its own", named, named.Kind)}
	}
	r.RelFileLocator, r.name = named.File, named.Describe()
	return r, settled, nil
}

// lookup finds the relation that has the name at a position, which it settles and returns.
func (a relArg) lookup(ctx context.Context, c *pageapi.Client, at pageapi.Position) (datadir.Named, pageapi.Position, error) {
	names, settled, err := namesAt(ctx, c, at)
	if err != nil {
		return datadir.Named{}, at, err
	}
	named, err := names.Lookup(ctx, a.name)
	switch {
	case errors.Is(err, datadir.ErrNoRelation):
		err = pageapi.Errorf(pageapi.NotFound, "%w", err)
	case errors.Is(err, datadir.ErrAmbiguous):
		err = usageError{err}
	}
	return named, settled, err
}

// oneByOne is up to how many relations are looked up one by one: more are found sooner by reading the whole catalogs.
const oneByOne = 100

// namesOf names the relations that have these files; those that the catalogs don't have are left out.
func namesOf(ctx context.Context, names *datadir.Names, files []pg.RelFileLocator) (map[pg.RelFileLocator]datadir.Named, error) {
	if len(files) > oneByOne {
		return names.All(ctx)
	}
	out := map[pg.RelFileLocator]datadir.Named{}
	for _, file := range files {
		named, ok, err := names.Of(ctx, file)
		if err != nil {
			return out, err
		}
		if ok {
			out[file] = named
		}
	}
	return out, nil
}

// nameWait bounds how long a file's name is looked for: the file can be read without it.
const nameWait = time.Second

// nameOf describes the relation that has a file; empty if that can't be told.
func nameOf(ctx context.Context, c *pageapi.Client, at pageapi.Position, file pg.RelFileLocator) string {
	ctx, cancel := context.WithTimeout(ctx, nameWait)
	defer cancel()
	names, _, err := namesAt(ctx, c, at)
	if err != nil {
		return ""
	}
	if named, ok, err := names.Of(ctx, file); ok && err == nil {
		return named.Describe()
	}
	return ""
}

// namesAt opens the catalogs at a position.
func namesAt(ctx context.Context, c *pageapi.Client, at pageapi.Position) (*datadir.Names, pageapi.Position, error) {
	catalogs, settled, err := c.Catalogs(ctx, at)
	if err != nil {
		return nil, at, err
	}
	names, err := datadir.OpenNames(ctx, catalogs, settled.LSN)
	return names, settled, err
}
