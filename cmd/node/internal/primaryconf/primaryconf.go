// Package primaryconf captures the primary's configuration files, which are not in the WAL. The leader polls them, and
// a restore requests the latest. Changes since the base backup are stored in the cluster state, by lineage (the Branch
// number) and LSN. Files are served without passwords or private keys. Among them is a trial of the primary's sort
// order.
//
// Config.asking serializes captures, and is held during calls to the primary and to Raft. At does not take it.
package primaryconf

import (
	"bytes"
	"compress/gzip"
	"context"
	"errors"
	"fmt"
	"io"
	"log/slog"
	"maps"
	"slices"
	"sync/atomic"
	"time"

	"everpage/chunk"
	"everpage/chunk/ingest"
	"everpage/cluster"
	"everpage/cluster/command"
	"everpage/cmd/compute/inquiry"
	"everpage/cmd/node/internal/clocks"
	"everpage/cmd/node/internal/duty"
	"everpage/redo"
	"everpage/wal/pg"
	"everpage/wal/stream"
)

// Primary is a server whose files are captured, with the lineage that they belong to.
type Primary struct {
	Conninfo string // empty if Options.Sender answers
	Identity stream.ServerIdentity
	Branch   uint32
}

// Options holds the dependencies of a Config.
type Options struct {
	Cluster   *cluster.Cluster
	Store     *chunk.Store
	Connector stream.Connector
	Sender    inquiry.Server // the mount of "everpage primary"
	Log       *slog.Logger
	Duties    *duty.Board
	Primary   func() (_ Primary, ok bool) // ok is false unless a primary is attached and main is its imported lineage
	Streaming func() bool                 // reports whether this node is receiving WAL
}

// Config captures and serves the configuration files of one source.
type Config struct {
	opt      Options
	asking   chan struct{}  // a semaphore, held while the primary is queried
	seen     loadedFiles    // guarded by asking
	trials   inquiry.Trials // of the attached server of seen; guarded by asking
	trial    sortTrial      // guarded by asking
	wanted   chan struct{}  // signals Watch
	captured atomic.Pointer[captureMark]
	changed  atomic.Bool           // this node has seen a change that it has yet to capture
	flaw     atomic.Pointer[error] // of the last capture, which has nevertheless succeeded
}

// New returns a Config. It starts no goroutine.
func New(opt Options) *Config {
	return &Config{opt: opt, asking: make(chan struct{}, 1), wanted: make(chan struct{}, 1)}
}

// captureMark records that the stored files of a lineage are complete before upTo, which was the readable LSN at the
// last capture.
type captureMark struct {
	branch uint32
	upTo   pg.LSN
	at     time.Time
}

// loadedFiles identifies one load of the configuration by a server.
type loadedFiles struct {
	branch   uint32
	conninfo string // its role determines which files are readable
	at       pg.Timestamp
}

func (f loadedFiles) isOf(st Primary) bool { return f.branch == st.Branch && f.conninfo == st.Conninfo }

const (
	filesEvery = time.Minute
	filesWait  = 3 * time.Second // timeout of a capture
	fileMode   = 0o600           // for a file that was not in the base backup
)

// At returns the configuration files of a lineage at an LSN. known reports whether they were ever captured, and partly
// that the role could not read all of them.
func (c *Config) At(branch uint32, at pg.LSN) (files []ingest.ConfigFile, known, partly bool, err error) {
	err = c.opt.Store.MetaAll(branch, redo.MetaFile, at, func(_ [2]uint32, _ pg.LSN, value []byte) error {
		x, err := ingest.DecodeFile(bytes.Clone(value))
		if !stream.IsPrivateKey(x.Content) { // older releases kept them
			files = append(files, x)
		}
		return err
	})
	if err != nil {
		return nil, false, false, err
	}
	newer, known, partly := c.opt.Cluster.State().FilesAt(branch, at)
	for _, n := range newer {
		p := string(n.Path)
		if k, err := pg.Classify(p); err != nil || k.Kind != pg.FileConfig {
			continue // stored by a later release
		}
		x := ingest.ConfigFile{Path: p, Mode: fileMode}
		i := slices.IndexFunc(files, func(x ingest.ConfigFile) bool { return x.Path == p })
		if i >= 0 {
			x = files[i]
			files = slices.Delete(files, i, i+1)
		}
		if n.Gone {
			continue
		}
		if x.Content, err = unpack(n.Content); err != nil {
			return nil, false, false, fmt.Errorf("configuration file %s: %w", p, err)
		}
		files = append(files, x)
	}
	for i := range files { // older releases removed fewer kinds of passwords
		files[i].Content = stream.WithoutSecrets(files[i].Content)
	}
	return files, known, partly, nil
}

// Refresh captures the primary's files if a change could affect the given LSN. It returns false if the stored files may
// be out of date there.
func (c *Config) Refresh(ctx context.Context, branch uint32, at pg.LSN) (current bool) {
	// The files may have changed at upTo itself, because a reload writes no WAL.
	if k := c.captured.Load(); k != nil && k.branch == branch && at < k.upTo {
		return true
	}
	if !c.opt.Streaming() {
		return false
	}
	err := c.capture(ctx, false)
	if err != nil && ctx.Err() == nil {
		c.opt.Log.Info("could not read the primary's configuration files", "error", err)
	}
	return err == nil
}

// capture reads the primary's files and commits those that have changed. Unless force is set, it skips them if the
// primary has not reloaded since the last capture.
func (c *Config) capture(ctx context.Context, force bool) (err error) {
	st, ok := c.opt.Primary()
	if !ok {
		return nil
	}
	ctx, cancel := context.WithTimeout(ctx, filesWait)
	defer cancel()
	select { // one capture at a time
	case c.asking <- struct{}{}:
		defer func() { <-c.asking }()
	case <-ctx.Done():
		return ctx.Err()
	}
	p, ok := c.opt.Store.Progress(st.Branch)
	if !ok || p.Consistent == 0 {
		return nil
	}
	defer func() {
		if err == nil {
			c.captured.Store(&captureMark{st.Branch, p.Readable, time.Now()})
		}
	}()
	files, known, partly, err := c.At(st.Branch, p.Readable)
	if err != nil {
		return err
	}
	have := map[string][]byte{}
	for _, x := range files {
		have[x.Path] = x.Content
	}
	server, done, err := c.connect(ctx, st)
	if err != nil {
		return err
	}
	defer done()
	req := inquiry.ConfigurationRequest{Known: have}
	if !force && c.seen.isOf(st) {
		req.Unless = c.seen.at
	}
	now, err := server.Configuration(ctx, req)
	if err != nil || now.Files == nil {
		return err
	}
	seen := loadedFiles{st.Branch, st.Conninfo, now.Loaded}
	c.flaw.Store(new(flawOf(now)))
	if now.NoLogin != "" {
		return c.keepFromDirectory(ctx, p, seen, changedFiles(have, now.Files), known)
	}
	if c.trial.of != seen || c.trial.result != now.SortOrder {
		c.trial = sortTrial{of: seen, result: now.SortOrder}
	}
	trial, trialFrom, err := c.nextTrial(ctx, server, st, p, have[pg.ReportFile])
	if err != nil {
		return fmt.Errorf("could not record that the sort order has changed: %w", err)
	}
	report, laterReport := reports(have[pg.ReportFile], now.Files[pg.ReportFile], trial)
	now.Files[pg.ReportFile] = report
	v := command.FilesVersion{Branch: st.Branch, Partly: now.Partly, Files: changedFiles(have, now.Files)}
	if len(v.Files) > 0 || !known || partly != v.Partly {
		if err := c.keepLoaded(ctx, v, p, now.Loaded, !known); err != nil {
			return err
		}
	}
	if laterReport != nil {
		v.LSN, v.Files = trialFrom, []command.File{{Path: []byte(pg.ReportFile), Content: pack(laterReport)}}
		if _, err := c.opt.Cluster.Propose(ctx, &command.KeepFiles{FilesVersion: v}); err != nil {
			return err
		}
	}
	c.seen = seen
	return nil
}

// connect returns the server that answers for a primary.
func (c *Config) connect(ctx context.Context, st Primary) (_ inquiry.Server, done func(), _ error) {
	if st.Conninfo == "" {
		return c.opt.Sender, func() {}, nil
	}
	conn, err := c.opt.Connector.ConnectOne(ctx, st.Conninfo, stream.SQL, "everpage configuration", st.Identity)
	if err != nil {
		return nil, nil, err
	}
	// A node that gets its WAL from a peer does not know which server is at the address.
	if err := c.opt.Connector.AdmitHost(ctx, st.Conninfo, conn.Address(), st.Identity); err != nil {
		conn.Close()
		return nil, nil, err
	}
	if !c.trial.of.isOf(st) {
		c.trials = inquiry.Trials{}
	}
	return inquiry.Session{Conn: conn, Trials: &c.trials}, conn.Close, nil
}

func flawOf(now inquiry.Configuration) error {
	switch {
	case now.RejectedHBA:
		return errors.New("the primary's pg_hba.conf is invalid, so its last valid version is kept; see pg_hba_file_rules on the primary")
	case now.NoLogin != "":
		return duty.WithRemedy(fmt.Errorf("the files are kept, but the sort order is not checked, because the mount cannot log in to its server: %s", now.NoLogin),
			`let the server's account log in as a superuser without a password, as with "local all postgres peer" in pg_hba.conf`)
	}
	return nil
}

// keepFromDirectory commits files that were read without SQL. The stored report stays.
func (c *Config) keepFromDirectory(ctx context.Context, p chunk.Progress, seen loadedFiles, changed []command.File, known bool) error {
	if len(changed) == 0 {
		return nil
	}
	return c.keepLoaded(ctx, command.FilesVersion{Branch: seen.branch, Files: changed}, p, seen.at, !known)
}

// keepLoaded commits files that the primary has loaded at some time. first says that none were captured before.
func (c *Config) keepLoaded(ctx context.Context, v command.FilesVersion, p chunk.Progress, loaded pg.Timestamp, first bool) (err error) {
	if v.LSN, err = c.inForceSince(ctx, v.Branch, p, loaded, first); err != nil {
		return err
	}
	if first {
		c.opt.Log.Info("stored the primary's configuration files", "since", v.LSN, "only_settings", v.Partly)
	}
	_, err = c.opt.Cluster.Propose(ctx, &command.KeepFiles{FilesVersion: v})
	return err
}

// changedFiles returns those of the current files that differ from the stored ones.
func changedFiles(stored, current map[string][]byte) (changed []command.File) {
	for _, path := range slices.Sorted(maps.Keys(current)) {
		content, before := current[path], stream.WithoutSecrets(stored[path])
		if content != nil && stored[path] != nil && bytes.Equal(content, before) {
			continue
		}
		x := command.File{Path: []byte(path), Gone: content == nil}
		if !x.Gone {
			x.Content = pack(content)
		}
		changed = append(changed, x)
	}
	return changed
}

// inForceSince returns the LSN from which files that were loaded at some time apply: that of the first commit or
// restore point after that time. The first captured files apply from the consistency point, unless a commit preceded
// them.
func (c *Config) inForceSince(ctx context.Context, branch uint32, p chunk.Progress, loaded pg.Timestamp, first bool) (pg.LSN, error) {
	store, since := c.opt.Store, p.Readable
	next, ok, err := clocks.CommitAfter(ctx, store, branch, loaded)
	if err != nil {
		return 0, err
	}
	if ok {
		since = next.Start
	}
	points, err := store.AllRestorePoints(branch)
	if err != nil {
		return 0, err
	}
	for _, point := range points {
		if point.Time > loaded && (clocks.InFuture(loaded) || !clocks.InFuture(point.Time)) {
			since = min(since, point.Start)
		}
	}
	if !first {
		return since, nil
	}
	oldest, ok, err := store.FirstCommitAfter(branch, 0, true)
	if !ok || oldest.Time > loaded {
		since = min(since, p.Consistent)
	}
	return since, err
}

// Trigger makes Watch capture the files without waiting for its interval. Call it after a reconnect, since some
// settings change only with a restart.
func (c *Config) Trigger() {
	select {
	case c.wanted <- struct{}{}:
	default:
	}
}

// Changed makes Watch capture the files at once, even if this node is not the leader.
func (c *Config) Changed() {
	c.changed.Store(true)
	c.Trigger()
}

// Age returns how long ago this node last captured the files of a lineage. ok is false if it has not since its start.
func (c *Config) Age(branch uint32) (age time.Duration, ok bool) {
	mark := c.captured.Load()
	if mark == nil || mark.branch != branch {
		return 0, false
	}
	return time.Since(mark.at), true
}

// Watch captures the files while this node is streaming, until ctx ends: periodically on the leader, and after Changed.
func (c *Config) Watch(ctx context.Context, isStreaming func() bool) error {
	tick := time.NewTicker(c.opt.Duties.Scale(filesEvery))
	defer tick.Stop()
	const task = "capturing the primary's configuration files for restores"
	defer c.opt.Duties.Forget(duty.Housekeeping, task)
	for {
		if isStreaming() && (c.changed.Swap(false) || c.opt.Cluster.IsLeader()) {
			err := c.capture(ctx, true)
			if flaw := c.flaw.Load(); err == nil && flaw != nil {
				err = *flaw
			}
			c.opt.Duties.Report(duty.Housekeeping, task, err)
		} else {
			c.opt.Duties.Forget(duty.Housekeeping, task)
		}
		select {
		case <-ctx.Done():
			return context.Cause(ctx)
		case <-c.wanted:
		case <-tick.C:
		}
	}
}

func pack(b []byte) []byte {
	var out bytes.Buffer
	w := gzip.NewWriter(&out)
	_, err := w.Write(b)
	if err := errors.Join(err, w.Close()); err != nil {
		panic(err) // writing to a buffer cannot fail
	}
	return out.Bytes()
}

// maxUnpacked limits the size of a decompressed file.
const maxUnpacked = 4 << 20

func unpack(b []byte) ([]byte, error) {
	r, err := gzip.NewReader(bytes.NewReader(b))
	if err != nil {
		return nil, err
	}
	out, err := io.ReadAll(io.LimitReader(r, maxUnpacked+1))
	if err == nil && len(out) > maxUnpacked {
		err = fmt.Errorf("more than %d bytes", maxUnpacked)
	}
	return out, err
}

// RemoveSecrets removes passwords from versions of the configuration files in place, and reports whether it found any.
func RemoveSecrets(versions []command.FilesVersion) (found bool) {
	for _, v := range versions {
		for i, file := range v.Files {
			content, err := unpack(file.Content)
			if clean := stream.WithoutSecrets(content); err == nil && !bytes.Equal(clean, content) {
				v.Files[i].Content, found = pack(clean), true
			}
		}
	}
	return found
}
