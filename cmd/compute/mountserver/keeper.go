package mountserver

import (
	"context"
	"encoding/json"
	"fmt"
	"maps"
	"os"
	"path"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"everpage/cluster/command"
	"everpage/cmd/internal/keptfiles"
	"everpage/cmd/internal/shutdownfiles"
	"everpage/wal/pg"
	"everpage/wal/retry"
)

// This file stores the kept files of a directory of "everpage primary" on the nodes. A change marks its part. Whoever must wait
// for that reads all marked parts, sends their chunks to a majority of the quorum, and then replaces the record in Raft.

const (
	// keepTimeout bounds one attempt. It is less than the time for which a node keeps a chunk that no record names.
	keepTimeout = time.Minute
	// removalDelay lets a checkpoint remove many files with one record.
	removalDelay = 200 * time.Millisecond
	// compareEvery is how soon the mount notices that the nodes have lost a record, as by a recovery.
	compareEvery = 5 * time.Second
)

var keepRetry = retry.Backoff{Min: 10 * time.Millisecond, Max: time.Second}

// keeper implements fusefs.Keeper.
type keeper struct {
	Options
	disk   *walDisk
	files  *os.Root // the overlay; the server's account must not lead a link out of it
	layout atomic.Pointer[keptfiles.Layout]
	// isLive is set once the nodes follow the directory. Until then its changes concern no successor.
	isLive atomic.Bool
	// imagesPending is set from when page images are turned on until a reload is known to have applied that.
	imagesPending atomic.Bool
	due           chan struct{} // a part was marked, and nobody waits for it

	marking sync.Mutex
	marked  map[keptfiles.Part]bool // guarded by marking

	storing retry.Mutex       // guards record
	record  command.KeptFiles // as last stored
}

func newKeeper(o Options, disk *walDisk) (*keeper, error) {
	files, err := os.OpenRoot(o.Overlay)
	if err != nil {
		return nil, err
	}
	k := &keeper{Options: o, disk: disk, files: files, due: make(chan struct{}, 1), marked: map[keptfiles.Part]bool{}}
	k.record.Directory = shutdownfiles.TakeOverID(disk.wal.secret)
	k.layout.Store(new(keptfiles.Layout))
	k.findLogs()
	return k, nil
}

// CurrentLink is the name beside a mount point by which its server knows it.
const CurrentLink = "data"

func (k *keeper) dataDirectory() string {
	return filepath.Join(filepath.Dir(k.Mountpoint), CurrentLink)
}

func (k *keeper) findLogs() {
	k.layout.Store(new(k.layout.Load().WithLogsOf(keptfiles.FS(k.files), k.dataDirectory())))
}

// Keeps implements fusefs.Keeper.
func (k *keeper) Keeps(p string) bool { return k.layout.Load().PartOf(p) != "" }

func (k *keeper) mark(parts ...keptfiles.Part) {
	k.marking.Lock()
	defer k.marking.Unlock()
	for _, part := range parts {
		k.marked[part] = true
	}
}

func (k *keeper) takeMarked() []keptfiles.Part {
	k.marking.Lock()
	defer k.marking.Unlock()
	parts := slices.Sorted(maps.Keys(k.marked))
	clear(k.marked)
	return parts
}

// Keep implements fusefs.Keeper.
func (k *keeper) Keep(ctx context.Context, paths ...string) error {
	var parts []keptfiles.Part
	for _, p := range paths {
		if part := k.layout.Load().PartOf(p); part != "" {
			parts = append(parts, part)
		}
	}
	if len(parts) == 0 {
		return nil
	}
	if slices.Contains(parts, keptfiles.Configuration) {
		k.findLogs()
		if err := k.protectCopies(); err != nil {
			return err
		}
	}
	k.mark(parts...)
	if !k.isLive.Load() {
		return nil
	}
	return k.store(ctx)
}

// KeepRemoval implements fusefs.Keeper. The server removes its own files by the thousand, and tolerates their return after a crash.
func (k *keeper) KeepRemoval(ctx context.Context, p string) error {
	switch part := k.layout.Load().PartOf(p); part {
	case "":
	case keptfiles.Configuration:
		return k.Keep(ctx, p)
	default:
		k.mark(part)
		signal(k.due)
	}
	return nil
}

// begin stores all parts, once the nodes follow the directory.
func (k *keeper) begin(ctx context.Context) error {
	k.findLogs()
	k.isLive.Store(true)
	k.mark(keptfiles.Parts...)
	return k.store(ctx)
}

// store returns once the nodes have all parts that are marked. It waits for them as a flush does.
func (k *keeper) store(ctx context.Context) error {
	for failures := 1; ; failures++ {
		err := k.attempt(ctx)
		if err == nil {
			return nil
		}
		signal(k.due) // in case the caller gives up
		if failures == quietFailures {
			k.Log.Warn("could not store the kept files on the nodes; retrying", "error", err)
		}
		if final := k.disk.sender().Err(); final != nil {
			return final
		}
		if retry.Sleep(ctx, keepRetry.After(failures)) != nil {
			return err
		}
	}
}

// quietFailures last about as long as an election.
const quietFailures = 10

func (k *keeper) attempt(ctx context.Context) error {
	if err := k.storing.LockContext(ctx); err != nil {
		return err
	}
	defer k.storing.Unlock()
	parts := k.takeMarked()
	if len(parts) == 0 { // another caller has stored them
		return nil
	}
	ctx, cancel := context.WithTimeout(ctx, keepTimeout)
	defer cancel()
	err := k.send(ctx, parts)
	if err != nil { // the nodes that answer next may have been recovered, and have no chunk
		k.mark(keptfiles.Parts...)
	}
	return err
}

// send stores some parts. k.storing is held.
func (k *keeper) send(ctx context.Context, parts []keptfiles.Part) error {
	record := k.record
	record.Base = k.record.Sequence
	if len(parts) == len(keptfiles.Parts) {
		record.Base = 0
	}
	record.Sequence = max(k.record.Sequence+1, uint64(time.Now().UnixMicro())) // above those of an earlier mount
	k.record.Sequence = record.Sequence
	var chunks [][]byte
	for _, part := range parts {
		more, err := k.pack(part, &record)
		if err != nil {
			return err
		}
		chunks = append(chunks, more...)
	}
	record.Flushed = k.disk.sender().Confirmed()
	secret := k.disk.wal.secret
	if err := k.Client.PutKeptChunks(ctx, secret, chunks, k.disk.sender().Members()); err != nil {
		return err
	}
	encoded, err := json.Marshal(record)
	if err != nil {
		return err
	}
	if err := k.Client.PutKeptFiles(ctx, secret, encoded); err != nil {
		if latest, lookErr := keptfiles.Latest(ctx, k.Client); lookErr == nil { // the clock may have been set back
			k.record.Sequence = max(k.record.Sequence, latest.Sequence)
		}
		return err
	}
	k.record = record
	return nil
}

// pack reads a part, describes it in a record, and returns its chunks.
func (k *keeper) pack(part keptfiles.Part, record *command.KeptFiles) (chunks [][]byte, _ error) {
	contents, err := k.layout.Load().Read(keptfiles.FS(k.files), part, k.Owner)
	if err != nil {
		return nil, err
	}
	switch part {
	case keptfiles.Configuration:
		record.Notices = keptfiles.NoticesIn(contents)
	case keptfiles.Slots:
		record.Slots = keptfiles.SlotsIn(contents.Files)
	case keptfiles.Unlogged:
		if len(contents.Files) == 1 && len(contents.Files[0].Content) == 0 {
			contents.Omitted = "they exceed " + pg.PrettySize(keptfiles.MaxUnlogged)
		}
	case keptfiles.Archive:
		record.Unarchived = keptfiles.OldestUnarchived(contents.Files, k.disk.wal.size)
	}
	record.Parts = slices.DeleteFunc(slices.Clone(record.Parts), func(p command.KeptPart) bool { return p.Name == part })
	switch {
	case contents.Omitted != "":
		record.Parts = append(record.Parts, command.KeptPart{Name: part, Omitted: contents.Omitted})
	case len(contents.Files) > 0:
		pack, err := keptfiles.Pack(contents.Files)
		if err != nil {
			return nil, err
		}
		var stored command.KeptPart
		chunks, stored = keptfiles.Split(part, pack)
		record.Parts = append(record.Parts, stored)
	}
	return chunks, nil
}

// run stores what nobody waits for, until ctx ends.
func (k *keeper) run(ctx context.Context) {
	for ctx.Err() == nil {
		select {
		case <-ctx.Done():
		case <-k.due:
			_ = retry.Sleep(ctx, removalDelay) // then store fails too
		case <-time.After(retry.UntilTick(compareEvery)):
			k.compare(ctx)
		}
		if k.isLive.Load() && k.store(ctx) != nil { // that is final
			return
		}
	}
}

// compare marks all parts if the nodes do not have the last record.
func (k *keeper) compare(ctx context.Context) {
	ctx, cancel := context.WithTimeout(ctx, compareEvery)
	defer cancel()
	before := k.lastRecord()
	latest, err := keptfiles.Latest(ctx, k.Client)
	if err != nil {
		return
	}
	isSame := latest.Directory == before.Directory && latest.Sequence >= before.Sequence && latest.Sequence <= k.lastRecord().Sequence
	if !isSame || !latest.Current {
		k.mark(keptfiles.Parts...)
	}
}

func (k *keeper) lastRecord() command.KeptFiles {
	k.storing.Lock()
	defer k.storing.Unlock()
	return k.record
}

// Admit implements fusefs.Keeper.
func (k *keeper) Admit(p string, size int64) error {
	info, err := k.files.Lstat(p)
	switch {
	case err != nil:
		return k.checkRoom(p, size, 1)
	case size > info.Size():
		return k.checkRoom(p, size-info.Size(), 0)
	}
	return nil
}

// AdmitRename implements fusefs.Keeper.
func (k *keeper) AdmitRename(from, to string) error {
	if k.layout.Load().PartOf(to) != keptfiles.Configuration {
		return nil
	}
	entries, err := keptfiles.ListBelow(keptfiles.FS(k.files), from, func(string) bool { return true })
	if err != nil {
		return err
	}
	return k.checkRoom(to, keptfiles.Size(entries), len(entries))
}

// checkRoom fails if a path is the user's, and the user's files would exceed their limits with more bytes and files.
func (k *keeper) checkRoom(p string, bytes int64, files int) error {
	layout := k.layout.Load()
	isOurs := p == "postgresql.auto.conf" || strings.HasPrefix(p, "everpage.")
	if isOurs || !k.isLive.Load() || layout.PartOf(p) != keptfiles.Configuration {
		return nil
	}
	entries, err := layout.List(keptfiles.FS(k.files), keptfiles.Configuration)
	if err != nil {
		return err
	}
	if path.Ext(p) == ".conf" { // an editor truncates it first, so it must fit even after a stray file has taken all room
		bytes -= keptfiles.MaxBytes / 4
		files -= keptfiles.MaxFiles / 4
	}
	if keptfiles.Size(entries)+bytes > keptfiles.MaxBytes || len(entries)+files > keptfiles.MaxFiles {
		return fmt.Errorf("the nodes keep at most %d files and %s beside the server's own; store it elsewhere",
			keptfiles.MaxFiles, pg.PrettySize(keptfiles.MaxBytes))
	}
	return nil
}
