package mountserver

import (
	"context"
	"crypto/sha256"
	"errors"
	"io/fs"
	"path"
	"strings"
	"sync"
	"syscall"
	"time"

	"everpage/cmd/internal/freespace"
	"everpage/pageapi"
	"everpage/pageapi/overlay"
	"everpage/wal/pg"
	"everpage/wal/retry"
)

const (
	freeSpacePoll    = 100 * time.Millisecond // a take-over may follow a shutdown at once
	freeSpaceTimeout = 3 * time.Second
	lastDeliveryWait = time.Second // a supervisor gives a mount three seconds to end
	freeSpaceRetry   = 30 * time.Second
	freeSpaceRefresh = 10 * time.Minute // reaches new nodes, and keeps unchanged maps from expiring

	// However frequent checkpoints are, the maps take one part in freeSpaceTimeShare of the time, and freeSpaceRate bytes
	// per second to each node.
	freeSpaceTimeShare = 100
	freeSpaceRate      = 100 << 10
)

// publishForSuccessor sends the free space maps and the shutdown files of a primary that keeps its limit to the nodes,
// until ctx ends. For other mounts it returns at once.
func (s *server) publishForSuccessor(ctx context.Context) {
	if !s.Origin.Mode().EvictsAsPrimary() {
		return
	}
	var logged time.Time
	for retry.Sleep(ctx, freeSpacePoll) == nil {
		if !s.speaksForSmallPrimary() {
			continue
		}
		mapsErr := s.maps.publishIfDue(ctx)
		filesErr := s.files.publish(ctx, false)
		if err := errors.Join(mapsErr, filesErr); err != nil && ctx.Err() == nil && time.Since(logged) > freeSpaceRefresh {
			s.Log.Warn("could not send the files for a successor to all nodes; retrying", "error", err)
			logged = time.Now()
		}
	}
}

// freeSpacePublisher remembers the last attempt to send the maps.
type freeSpacePublisher struct {
	mu retry.Mutex // serializes attempts, and guards the other fields

	server *server

	checkPoint pg.LSN           // after which the maps were read
	sent       freeSpaceVersion // zero after a failure
	restUntil  time.Time        // before which only a shutdown is a reason to read them
	repeatAt   time.Time        // when they are sent even if unchanged
}

type freeSpaceVersion struct {
	key pageapi.FreeSpaceKey
	sum [sha256.Size]byte
}

// due reports whether the maps should be read. A checkpoint writes them.
func (p *freeSpacePublisher) due(control pg.ControlFile, now time.Time) bool {
	written := control.CheckPoint != p.checkPoint
	if written && control.State == pg.DBShutdowned {
		return true
	}
	return now.After(p.restUntil) && (written || now.After(p.repeatAt))
}

func (p *freeSpacePublisher) publishIfDue(ctx context.Context) error {
	if err := p.mu.LockContext(ctx); err != nil {
		return err
	}
	defer p.mu.Unlock()
	control, err := p.server.dir.Control()
	if err != nil || !p.due(control, time.Now()) { // the server may be writing it
		return nil
	}
	if err := p.publish(ctx, control); err != nil {
		p.repeatAt = time.Now().Add(freeSpaceRetry)
		return err
	}
	return nil
}

func (p *freeSpacePublisher) publish(ctx context.Context, control pg.ControlFile) error {
	s := p.server
	p.checkPoint = control.CheckPoint
	began := time.Now()
	packed, err := freeSpaceFiles{s.dir, control.Major}.pack()
	if err != nil {
		return err
	}
	rest := max(time.Since(began)*freeSpaceTimeShare, time.Duration(len(packed))*time.Second/freeSpaceRate)
	p.restUntil = began.Add(min(rest, freeSpaceRefresh))

	key := pageapi.FreeSpaceKey{SystemID: control.SystemID, Timeline: control.Copy.Timeline}
	version := freeSpaceVersion{key, sha256.Sum256(packed)}
	if version == p.sent && began.Before(p.repeatAt) {
		return nil
	}
	ctx, cancel := context.WithTimeout(ctx, freeSpaceTimeout)
	defer cancel()
	if err := s.Client.PutFreeSpace(ctx, s.Origin.Registration.ID, key, packed); err != nil {
		p.sent = freeSpaceVersion{}
		return err
	}
	p.sent = version
	p.repeatAt = began.Add(freeSpaceRefresh)
	return nil
}

// freeSpaceFiles are the free space maps of an overlay, which are always local.
type freeSpaceFiles struct {
	dir   *overlay.Dir
	major pg.Major
}

func (f freeSpaceFiles) pack() ([]byte, error) {
	roots := []string{"global", "base"}
	tablespaces, err := f.dir.List("pg_tblspc", false)
	if err != nil {
		return nil, err
	}
	for _, tablespace := range tablespaces {
		root := path.Join("pg_tblspc", tablespace.Name, f.major.TablespaceVersionDir())
		if _, err := f.dir.Lstat(root); err == nil { // otherwise it is outside of the mount
			roots = append(roots, root)
		}
	}
	var rels []pg.RelFileLocator
	for _, root := range roots {
		rels, err = f.appendRelations(rels, root)
		if err != nil {
			return nil, err
		}
	}
	return freespace.Pack(rels, f.open)
}

// appendRelations appends the relations below a directory that have a map, apart from temporary ones.
func (f freeSpaceFiles) appendRelations(rels []pg.RelFileLocator, dir string) ([]pg.RelFileLocator, error) {
	names, err := f.dir.List(dir, false)
	if errors.Is(err, fs.ErrNotExist) {
		return rels, nil
	}
	if err != nil {
		return nil, err
	}
	for _, name := range names {
		if name.Mode&syscall.S_IFMT == syscall.S_IFDIR {
			rels, err = f.appendRelations(rels, path.Join(dir, name.Name))
			if err != nil {
				return nil, err
			}
		} else if number, isMap := strings.CutSuffix(name.Name, "_fsm"); isMap {
			if rel, err := pg.ParseRel(path.Join(dir, number)); err == nil {
				rels = append(rels, rel)
			}
		}
	}
	return rels, nil
}

func (f freeSpaceFiles) open(rel pg.RelFileLocator) (freespace.File, error) {
	_, file, err := f.dir.Lookup(f.major.RelationPath(pg.RelFork{RelFileLocator: rel, Fork: pg.FSMFork}, 0))
	if err != nil {
		return nil, err
	}
	if file == nil {
		return nil, fs.ErrNotExist
	}
	return freeSpaceFile{file, f.dir}, nil
}

type freeSpaceFile struct {
	*overlay.File
	dir *overlay.Dir
}

// Close implements io.Closer.
func (f freeSpaceFile) Close() error {
	f.dir.Release(f.File)
	return nil
}

// deliverForSuccessor precedes the unmounting. A successor may follow a shutdown before the next poll, and its take-over names
// what has not arrived.
func (s *server) deliverForSuccessor(ctx context.Context) {
	if !s.speaksForSmallPrimary() || s.observe().shutdown == 0 || s.has("postmaster.pid") {
		return
	}
	ctx, cancel := context.WithTimeout(ctx, lastDeliveryWait)
	defer cancel()
	var sending sync.WaitGroup
	sending.Go(func() { _ = s.maps.publishIfDue(ctx) })
	sending.Go(func() { _ = s.files.publish(ctx, true) })
	sending.Wait()
}
