package follow

import (
	"bytes"
	"compress/gzip"
	"context"
	"errors"
	"fmt"
	"io"
	"maps"
	"slices"
	"sync/atomic"
	"time"

	"everpage/chunk"
	"everpage/chunk/ingest"
	"everpage/cluster/command"
	"everpage/cluster/fsm"
	"everpage/cmd/internal/hba"
	"everpage/cmd/node/internal/duty"
	"everpage/redo"
	"everpage/wal/pg"
	"everpage/wal/stream"
)

// Configuration files are not in the WAL. The leader asks the primary for them now and then, a restore asks for the newest ones, and the cluster keeps what changed.

// Config is the configuration of the server that a follower follows.
type Config struct {
	rejectedHBA atomic.Bool // the primary's pg_hba.conf was invalid when it was last read

	f      *Follower
	asking chan struct{} // full while the primary is asked for them
	seen   loadedFiles   // belongs to who asks
	wanted chan struct{} // full when there may be new ones
	known  atomic.Pointer[filesKnown]
}

// filesKnown says before which LSN the cluster knows a branch's files: WAL up to there had been read when the primary was asked last.
type filesKnown struct {
	branch uint32
	upTo   pg.LSN
}

// loadedFiles are those that a server read at some time.
type loadedFiles struct {
	branch   uint32
	conninfo string // with the role that was told
	at       pg.Timestamp
}

const (
	filesEvery = time.Minute
	filesWait  = 3 * time.Second // for the primary to answer
	fileMode   = 0o600           // of one that the base backup did not have
)

// At are the configuration files of a branch at an LSN. partly tells that the server's role may not know all of them, known that it was asked at all.
func (c *Config) At(branch uint32, at pg.LSN) (files []ingest.ConfigFile, known, partly bool, err error) {
	err = c.f.store.MetaAll(branch, redo.MetaFile, at, func(_ [2]uint32, _ pg.LSN, value []byte) error {
		x, err := ingest.DecodeFile(bytes.Clone(value))
		if !stream.IsPrivateKey(x.Content) { // older releases kept them
			files = append(files, x)
		}
		return err
	})
	if err != nil {
		return nil, false, false, err
	}
	newer, known, partly := c.f.cluster.State().FilesAt(branch, at)
	for _, n := range newer {
		p := string(n.Path)
		if k, err := pg.Classify(p); err != nil || k.Kind != pg.FileConfig {
			continue // of a release that knows more of them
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
	for i := range files { // older releases knew fewer kinds of passwords
		files[i].Content = stream.WithoutSecrets(files[i].Content)
	}
	return files, known, partly, nil
}

// Ask has the cluster keep what the primary's configuration files say now, if the primary is there and they say something new that may count at an LSN.
// It reports false if the primary may have newer files that count there.
func (c *Config) Ask(ctx context.Context, branch uint32, at pg.LSN) (current bool) {
	f := c.f
	if k := c.known.Load(); k != nil && k.branch == branch && at < k.upTo { // at upTo itself newer ones may count: a server reads its files without writing WAL
		return true
	}
	f.mu.Lock()
	there := f.current == StateStreaming
	f.mu.Unlock()
	if !there {
		return false
	}
	err := c.ask(ctx, false)
	if err != nil && ctx.Err() == nil {
		f.log.Info("could not read the primary's configuration files", "error", err)
	}
	return err == nil
}

// ask is Ask where the primary is there. Unless all is to be asked, it is content if the primary has not read its files again since it was asked last. It does nothing while
// some nodes don't know how to keep them.
func (c *Config) ask(ctx context.Context, all bool) (err error) {
	f := c.f
	st, s := f.view(), f.cluster.State()
	if st.Conninfo == "" || !st.Imported || st.Beginning || !s.AllKnow(fsm.FilesFormat) {
		return nil
	}
	ctx, cancel := context.WithTimeout(ctx, filesWait)
	defer cancel()
	select { // one after the other
	case c.asking <- struct{}{}:
		defer func() { <-c.asking }()
	case <-ctx.Done():
		return ctx.Err()
	}
	p, ok := f.store.Progress(st.Branch)
	if !ok || p.Consistent == 0 {
		return nil
	}
	defer func() {
		if err == nil {
			c.known.Store(&filesKnown{st.Branch, p.Readable})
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
	conn, err := stream.ConnectOne(ctx, st.Conninfo, stream.SQL, "everpage configuration", st.identity())
	if err != nil {
		return err
	}
	defer conn.Close()
	if !all && c.seen.at != 0 {
		if at, err := stream.FilesLoaded(ctx, conn); err != nil || c.seen == (loadedFiles{st.Branch, st.Conninfo, at}) {
			return err
		}
	}
	now, err := stream.ReadCheckedFiles(ctx, conn, have, hba.CheckLine)
	if err != nil {
		return err
	}
	seen := loadedFiles{st.Branch, st.Conninfo, now.Loaded}
	c.rejectedHBA.Store(now.RejectedHBA)
	v := command.FilesVersion{Branch: st.Branch, Partly: now.Partly}
	for _, path := range slices.Sorted(maps.Keys(now.Files)) {
		content, before := now.Files[path], stream.WithoutSecrets(have[path])
		if content != nil && have[path] != nil && bytes.Equal(content, before) {
			continue
		}
		x := command.File{Path: []byte(path), Gone: content == nil}
		if !x.Gone {
			x.Content = pack(content)
		}
		v.Files = append(v.Files, x)
	}
	if len(v.Files) == 0 && known && partly == v.Partly {
		c.seen = seen
		return nil
	}
	if v.LSN, err = c.inForceSince(st.Branch, p, now.Loaded, !known); err != nil {
		return err
	}
	if !known {
		f.log.Info("stored the primary's configuration files", "since", v.LSN, "only_settings", v.Partly)
	}
	if _, err = f.cluster.Propose(ctx, &command.KeepFiles{FilesVersion: v}); err == nil {
		c.seen = seen
	}
	return err
}

// inForceSince returns the LSN from which the files that a server loaded at some time count: that of the first commit or
// restore point after that time. The first files that are known count from the beginning unless a commit preceded them.
func (c *Config) inForceSince(branch uint32, p chunk.Progress, loaded pg.Timestamp, first bool) (pg.LSN, error) {
	store, since := c.f.store, p.Readable
	next, ok, err := store.FirstCommitAfter(branch, loaded, false)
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
		if point.Time > loaded {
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

// want has watch ask soon.
func (c *Config) want() {
	select {
	case c.wanted <- struct{}{}:
	default:
	}
}

// watch asks for the configuration files regularly, and whenever the primary is back: some settings only change while it is away.
func (c *Config) watch(ctx context.Context, receiver *stream.Receiver) error {
	tick := time.NewTicker(c.f.opt.Duties.Scale(filesEvery))
	defer tick.Stop()
	const task = "capturing the primary's configuration files for restores"
	defer c.f.opt.Duties.Forget(duty.Housekeeping, task)
	for {
		if receiver.Status().State == stream.Streaming && c.f.cluster.IsLeader() {
			err := c.ask(ctx, true)
			if err == nil && c.rejectedHBA.Load() {
				err = errors.New("the primary's pg_hba.conf is invalid, so its last valid version is kept; see pg_hba_file_rules on the primary")
			}
			c.f.opt.Duties.Report(duty.Housekeeping, task, err)
		} else {
			c.f.opt.Duties.Forget(duty.Housekeeping, task)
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
		panic(err) // memory takes it all
	}
	return out.Bytes()
}

// maxUnpacked bounds a file, whatever the cluster's log says.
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
