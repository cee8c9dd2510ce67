package clone

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"os"
	"path"
	"slices"
	"strings"
	"sync"
	"sync/atomic"

	"golang.org/x/sync/errgroup"

	"everpage/cmd/internal/values"
	"everpage/pageapi/datadir"
	"everpage/wal/disk"
)

// On a machine that cannot mount, the clone of a command on rows is a partial copy. It begins without the files of any
// relation or SLRU, and the command copies each when the server first asks for it. This file does the copying, and
// supplier.go answers the server.

const (
	copyPart      = 2 << 20  // is read and written at once
	copyWorkers   = 4        // for the parts of a file, and for the relations of a list
	announcedSize = 64 << 20 // from which a copy takes long enough to deserve a note
)

// partialCopy has the files that were left out of a clone's directory.
type partialCopy struct {
	home   Home
	dir    string
	owner  *datadir.Owner
	client *Client             // prints notes, and counts the copies that are under way
	sets   map[string]*fileSet // by setOf; never modified
}

// fileSet is all forks and segments of a relation, or one segment of an SLRU. The server gets all of it or nothing,
// because it would take a missing segment for the end of the relation.
type fileSet struct {
	files []*datadir.Entry
	size  int64

	begun atomic.Bool
	once  sync.Once
	err   error
}

// setOf strips the fork and the segment from a path: "base/5/16384_vm.1" belongs to "base/5/16384".
func setOf(file string) string {
	dir, name := path.Split(file)
	if end := strings.IndexAny(name, "._"); end >= 0 {
		return dir + name[:end]
	}
	return file
}

// writePartial writes the directory of a partial copy. Nothing is synced, since the clone cannot outlive its command.
func (c *Clone) writePartial(ctx context.Context, tree *datadir.Tree, home Home, r Request) error {
	rest, files := tree.WithoutPages()
	p := &partialCopy{home: home, dir: home.data(c.Name), owner: c.Account.Owner(), client: r.Supervisor, sets: map[string]*fileSet{}}
	for _, file := range files {
		name := setOf(file.Path)
		if p.sets[name] == nil {
			p.sets[name] = &fileSet{}
		}
		p.sets[name].files = append(p.sets[name].files, file)
		p.sets[name].size += file.Size
	}
	c.leftOut = p

	if err := p.checkSpace("a data directory", rest.Bytes); err != nil {
		return err
	}
	p.client.notedPartial.Do(func() {
		fmt.Fprintf(p.client.Warnings, "note: copying only the relations that this command needs to %s (%s)\n", home, r.whyCopied)
	})
	return datadir.Write(ctx, rest, p.dir, datadir.WriteOptions{Owner: p.owner, Unsynced: true, Sparse: true})
}

// relative converts a path of the server's, whose working directory is the data directory.
func (p *partialCopy) relative(file string) string {
	return strings.TrimPrefix(path.Clean(file), p.dir+"/")
}

// copyRelation copies the set that a path belongs to, if there is one.
func (p *partialCopy) copyRelation(ctx context.Context, file string) error {
	name := setOf(p.relative(file))
	set := p.sets[name]
	if set == nil {
		return nil
	}
	return p.copySets(ctx, "relation "+name, []*fileSet{set})
}

// copyDirectory copies the sets that a listing of a directory would show.
func (p *partialCopy) copyDirectory(ctx context.Context, dir string) error {
	dir = p.relative(dir)
	var sets []*fileSet
	for name, set := range p.sets {
		if path.Dir(name) == dir {
			sets = append(sets, set)
		}
	}
	return p.copySets(ctx, "directory "+dir, sets)
}

// copyAll completes the copy.
func (p *partialCopy) copyAll(ctx context.Context, why string) error {
	p.client.notedComplete.Do(func() {
		fmt.Fprintf(p.client.Warnings, "note: copying all relations, because this machine does not show which ones a server opens (%s)\n", why)
	})
	return p.copySets(ctx, "all databases", slices.Collect(maps.Values(p.sets)))
}

// copySets returns when some sets are complete. Each is copied only once, because the server may change or delete it.
func (p *partialCopy) copySets(ctx context.Context, what string, sets []*fileSet) error {
	var size int64
	for _, set := range sets {
		if !set.begun.Load() {
			size += set.size
		}
	}
	if err := p.checkSpace(what, size); err != nil {
		return err
	}
	if size >= announcedSize {
		fmt.Fprintf(p.client.Warnings, "note: copying %s (%s)\n", what, values.Size(size))
	}
	g, ctx := errgroup.WithContext(ctx)
	g.SetLimit(copyWorkers)
	for _, set := range sets {
		g.Go(func() error {
			set.begun.Store(true)
			set.once.Do(func() { set.err = p.writeSet(ctx, set) })
			return set.err
		})
	}
	if err := g.Wait(); err != nil {
		return fmt.Errorf("could not copy %s to %s: %w", what, p.home, err)
	}
	return nil
}

// checkSpace also leaves room for the server's writes, and for the rest of the copies that are under way.
func (p *partialCopy) checkSpace(what string, size int64) error {
	if size == 0 {
		return nil
	}
	free, err := disk.Free(p.dir)
	if err != nil {
		return err
	}
	needed := size + p.client.copying.Load() + RoomForWrites
	if needed > int64(free) {
		return fmt.Errorf("%w cannot mount, and has not enough disk space to copy %s: %s are needed in %s and %s are free; "+
			"name another directory with --clones", ErrMachine, what, values.Size(needed), p.home, values.Size(int64(free)))
	}
	return nil
}

func (p *partialCopy) writeSet(ctx context.Context, set *fileSet) error {
	var written atomic.Int64
	p.client.copying.Add(set.size)
	defer func() { p.client.copying.Add(written.Load() - set.size) }()
	count := func(bytes int64) {
		written.Add(bytes)
		p.client.copying.Add(-bytes)
	}

	root, err := os.OpenRoot(p.dir) // the server's account can make links there, and this process may be root
	if err != nil {
		return err
	}
	defer root.Close()
	for _, file := range set.files {
		if err := p.writeFile(ctx, root, file, count); err != nil {
			return err
		}
	}
	return nil
}

func (p *partialCopy) writeFile(ctx context.Context, root *os.Root, file *datadir.Entry, count func(bytes int64)) (err error) {
	f, err := root.OpenFile(file.Path, os.O_WRONLY|os.O_CREATE|os.O_EXCL, file.Mode.Perm())
	if err != nil {
		return err
	}
	defer func() { err = errors.Join(err, f.Close()) }()
	if p.owner != nil {
		if err := f.Chown(p.owner.UID, p.owner.GID); err != nil {
			return err
		}
	}
	g, ctx := errgroup.WithContext(ctx)
	g.SetLimit(copyWorkers)
	for offset := int64(0); offset < file.Size; offset += copyPart {
		g.Go(func() error {
			if ctx.Err() != nil {
				return context.Cause(ctx)
			}
			part := make([]byte, min(copyPart, file.Size-offset))
			if _, err := file.ReadAt(ctx, part, offset); err != nil {
				return err
			}
			n, err := f.WriteAt(part, offset)
			count(int64(n))
			return err
		})
	}
	return g.Wait()
}
