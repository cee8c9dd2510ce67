// Package relation resolves the relations that users write, and finds the names of relation files.
package relation

import (
	"context"
	"errors"
	"fmt"
	"strings"
	"time"

	"everpage/cmd/target"
	"everpage/pageapi"
	"everpage/pageapi/datadir"
	"everpage/pageapi/pgcatalog"
	"everpage/wal/pg"
)

// Ref is a relation as the user wrote it: a file or a name.
type Ref struct {
	File pg.RelFork
	Name *Name // nil for a file
}

// Parse reads a path or a name without asking the cluster. fork and database are the values of --fork and --database.
// A path may end with its own fork, as "everpage rel list" prints it.
func Parse(text string, fork pg.ForkNumber, database string) (a Ref, err error) {
	a.File.Fork = fork
	if !isPath(text) {
		name, err := ParseName(text, database)
		a.Name = &name
		return a, err
	}
	path := strings.TrimSpace(text)
	for _, own := range []pg.ForkNumber{pg.FSMFork, pg.VMFork, pg.InitFork} {
		if rest, ok := strings.CutSuffix(path, "_"+own.String()); ok {
			path, a.File.Fork = rest, own
			break
		}
	}
	if fork != pg.MainFork && fork != a.File.Fork {
		return a, pageapi.Errorf(pageapi.Invalid, "%s is the %s fork, but --fork specifies %s", text, a.File.Fork, fork)
	}
	a.File.RelFileLocator, err = pg.ParseRel(path)
	if err != nil {
		return a, pageapi.Errorf(pageapi.Invalid, "%w", err)
	}
	return a, nil
}

func isPath(text string) bool { return strings.Contains(text, "/") && !strings.Contains(text, `"`) }

// Fork is a relation fork with its name, which is empty if it is unknown.
type Fork struct {
	pg.RelFork
	Name string
}

// Title describes the fork in messages and tables.
func (r Fork) Title() string {
	if r.Name == "" {
		return r.String()
	}
	if r.Fork != pg.MainFork {
		return r.Name + ", " + r.Fork.String() + " fork"
	}
	return r.Name
}

// Wrap adds the relation's name to an error, which names only its file.
func (r Fork) Wrap(err error) error {
	if err == nil || r.Name == "" {
		return err
	}
	return fmt.Errorf("%s: %w", r.Title(), err)
}

// Find looks up the relation. It also returns the position, which has an LSN if a name was looked up.
func (a Ref) Find(ctx context.Context, targets *target.Resolver, at pageapi.Position) (Fork, pageapi.Position, error) {
	r := Fork{RelFork: a.File}
	if a.Name == nil {
		r.Name = nameOf(ctx, targets.Client, at, a.File.RelFileLocator)
		return r, at, nil
	}
	name, err := a.Name.Resolve(ctx, targets, at)
	if err != nil {
		return r, at, err
	}
	named, resolved, err := Lookup(ctx, targets.Client, at, name)
	if err != nil {
		return r, at, err
	}
	if !named.HasStorage {
		return r, at, pageapi.Errorf(pageapi.Invalid, "%s is a %s and has no pages of its own", named, named.Kind)
	}
	r.RelFileLocator, r.Name = named.File, named.Describe()
	return r, resolved, nil
}

// Lookup finds the relation that has a name. It also returns the position, with its LSN.
func Lookup(ctx context.Context, c *pageapi.Client, at pageapi.Position, name pgcatalog.RelName) (pgcatalog.Named, pageapi.Position, error) {
	names, resolved, err := NamesAt(ctx, c, at)
	if err != nil {
		return pgcatalog.Named{}, at, err
	}
	named, err := names.Lookup(ctx, name)
	return named, resolved, WithCode(err)
}

// WithCode gives the failed lookup of a name its pageapi.Code, and returns other errors unchanged.
func WithCode(err error) error {
	switch {
	case errors.Is(err, pgcatalog.ErrNoRelation):
		return pageapi.Errorf(pageapi.NotFound, "%w", err)
	case errors.Is(err, pgcatalog.ErrAmbiguous):
		return pageapi.Errorf(pageapi.Invalid, "%w", err)
	}
	return err
}

// oneByOne is up to how many relations are looked up one by one: more are found sooner by reading the whole catalogs.
const oneByOne = 100

// NamesOf names the relations that have these files; those that the catalogs don't have are left out.
func NamesOf(ctx context.Context, names *pgcatalog.Names, files []pg.RelFileLocator) (map[pg.RelFileLocator]pgcatalog.Named, error) {
	if len(files) > oneByOne {
		return names.All(ctx)
	}
	out := map[pg.RelFileLocator]pgcatalog.Named{}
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
	names, _, err := NamesAt(ctx, c, at)
	if err != nil {
		return ""
	}
	if named, ok, err := names.Of(ctx, file); ok && err == nil {
		return named.Describe()
	}
	return ""
}

// NamesAt opens the catalogs at a position.
func NamesAt(ctx context.Context, c *pageapi.Client, at pageapi.Position) (*pgcatalog.Names, pageapi.Position, error) {
	catalogs, resolved, err := c.Catalogs(ctx, at)
	if err != nil {
		return nil, at, err
	}
	names, err := pgcatalog.OpenNames(ctx, datadir.CatalogSource(catalogs), resolved.LSN)
	return names, resolved, err
}

// History lists the relations that had a name at any time up to a target.
func History(ctx context.Context, targets *target.Resolver, until target.Spec, written Name) (lives []pgcatalog.Life, err error) {
	pos, err := targets.Readable(ctx, until)
	if err != nil {
		return nil, err
	}
	err = targets.WithHistory(ctx, pos, func() error {
		name, err := written.Resolve(ctx, targets, pos)
		if err != nil {
			return err
		}
		ctx, cancel := context.WithTimeout(ctx, targets.Timeout)
		defer cancel()
		lives, err = pgcatalog.Find(ctx, datadir.CatalogHistory(targets.Client.Past(pos.Branch)), pos.LSN, name)
		return err
	})
	return lives, err
}
