// Package backupimport makes a history from a base backup and a WAL archive: it attaches a temporary standby to a
// source while the standby replays them. It keeps no state but, on request, the standby's copy. A later run resumes
// where the source's history ends.
package backupimport

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"github.com/jackc/pgx/v5/pgconn"

	"everpage/cmd/compute/replay"
	"everpage/cmd/everpage/internal/backups"
	"everpage/cmd/everpage/internal/pgbackrest"
	"everpage/cmd/internal/hint"
	"everpage/cmd/internal/values"
	"everpage/pageapi"
	pb "everpage/pageapi/pagepb/everpage/v1"
	"everpage/wal/pg"
)

// Options specifies an import. Its functions are called on the goroutine that calls Run.
type Options struct {
	Replay replay.Options    // Run sets its functions, its Repository and Resume
	Stanza pgbackrest.Stanza // if it has a name, it supplies the backup and the archive
	From   time.Time         // selects the stanza's newest backup that ended by then
	Set    string            // selects a backup of the stanza by its label
	Listen string            // where the nodes connect; empty for loopback
	// KeepCopy leaves the standby's copy of the backup in the work directory, for a later import.
	KeepCopy bool

	Source          string
	Client, Cluster *pageapi.Client // of Source, which need not exist, and of the default source
	Timeout         time.Duration   // of short requests
	Attach          func(context.Context, *pb.AttachRequest) error

	Command  func(Variant) string // returns the user's command line with changes
	Progress func(step string, done, total int64, detail string)
	Note     func(string)
}

// Variant describes an import to suggest.
type Variant struct {
	Source   string
	Set      string // replaces --from and --set, unless it is empty
	Snapshot bool   // adds --snapshot
}

// End is why an import ended.
type End string

// The values of End.
const (
	EndArchive     End = "archive"
	EndPrimary     End = "primary" // the end of the primary's WAL
	EndTarget      End = "target"
	EndHole        End = "hole"
	EndFailure     End = "failure"
	EndInterrupted End = "interrupted"
	EndAttach      End = "attach" // another server continues the history
)

// Result describes the source's history after an import. The times are those of its first and last commit.
type Result struct {
	Source     string        `json:"source"`
	Backup     string        `json:"backup"`
	Resumed    bool          `json:"resumed"`
	End        End           `json:"end"`
	EndProbed  bool          `json:"end_probed,omitempty"` // EndArchive is not certain: the archive could not be listed
	Timeline   pg.TimelineID `json:"timeline"`
	OldestLSN  pg.LSN        `json:"oldest_lsn"`
	NewestLSN  pg.LSN        `json:"newest_lsn"`
	OldestTime string        `json:"oldest_time,omitempty"`
	NewestTime string        `json:"newest_time,omitempty"`
	KeptCopy   string        `json:"kept_copy,omitempty"` // the work directory, if it has one
}

type job struct {
	Options
	relay   *relay
	standby *replay.Standby

	sources    []*pb.SourceStatus
	history    *pb.BranchInfo // before this run; nil if there was none
	status     atomic.Pointer[pb.StatusResponse]
	plan       Plan
	earlierSet string          // the backup before the chosen one
	replaying  bool            // the nodes have their base backup
	followed   replay.Position // the last end of the archive that Follow has reached
	result     Result
}

// newJob starts a relay that runs until ctx ends.
func newJob(ctx context.Context, o Options) (*job, error) {
	r, err := startRelay(ctx, o.Listen)
	if err != nil {
		return nil, err
	}
	return &job{Options: o, relay: r}, nil
}

// Run imports. It returns both a result and an error if the history is usable, but ends early.
func Run(ctx context.Context, o Options) (*Result, error) {
	cleanup, stop := context.WithCancel(context.WithoutCancel(ctx))
	defer stop()
	j, err := newJob(cleanup, o)
	if err != nil {
		return nil, err
	}
	var r *Result
	err = j.start(ctx)
	if err == nil {
		r, err = j.run(ctx, cleanup)
		if j.KeepCopy {
			err = errors.Join(err, j.keepCopy(cleanup))
		}
	}
	err = j.withRemedy(err)
	if j.standby != nil {
		err = errors.Join(err, j.standby.Close())
	}
	return r, err
}

// start makes and prints the plan, and then starts the standby.
func (j *job) start(ctx context.Context) error {
	if err := j.makePlan(ctx); err != nil {
		return err
	}
	j.Note(strings.TrimSuffix(j.plan.String(), "\n"))
	j.noteEarlierSet()
	return j.standby.Start(ctx)
}

// run has the nodes follow the standby until its replay ends.
func (j *job) run(ctx, cleanup context.Context) (*Result, error) {
	if err := j.attach(ctx); err != nil {
		return nil, err
	}
	err := j.ingest(ctx)
	if failure := j.detach(cleanup); failure != nil {
		return nil, errors.Join(err, fmt.Errorf("could not detach the temporary standby; run the command again: %w", failure))
	}
	h, failure := j.mainLineage(cleanup)
	if h == nil {
		return nil, cmp.Or(err, failure, errors.New("the source has no readable history"))
	}
	r := &j.result
	r.Source = j.Source
	r.Backup = j.plan.Backup
	r.Resumed = j.history != nil
	r.Timeline = h.Timeline
	r.OldestLSN = pg.LSN(h.OldestLsn)
	r.NewestLSN = pg.LSN(h.NewestLsn)
	if h.OldestTimeUs != nil && h.NewestTimeUs != nil {
		r.OldestTime = values.Time(pg.Timestamp(*h.OldestTimeUs))
		r.NewestTime = values.Time(pg.Timestamp(*h.NewestTimeUs))
	}
	return r, err
}

func (j *job) keepCopy(ctx context.Context) error {
	if err := j.standby.Keep(ctx); err != nil {
		return fmt.Errorf("could not keep the copy: %w", err)
	}
	j.result.KeptCopy = j.plan.WorkDir
	j.Note(fmt.Sprintf("the copy is kept for the next import; to free its space, run: rm -r %s", hint.Quote(j.plan.WorkDir)))
	return nil
}

// attach brings the standby to the end of the history, if there is one, and attaches it.
func (j *job) attach(ctx context.Context) error {
	if err := j.survey(ctx); err != nil { // the copy may have taken hours
		return err
	}
	if j.plan.UsesKeptCopy && j.plan.ResumeLSN != 0 && j.history == nil {
		return errors.New("the source's history was deleted meanwhile: run the command again")
	}
	if h := j.history; h != nil {
		if err := j.checkEnd(j.standby.Position()); err != nil {
			return err
		}
		size := j.standby.Plan().System.SegmentSize
		end := size.BeforeHeader(pg.LSN(h.NewestLsn)) // the archive may not have that page yet
		err := j.standby.Advance(ctx, end)
		if errors.As(err, new(*replay.UnreachedError)) && j.Replay.Primary == "" {
			return fmt.Errorf("could not replay to the end of the history: %w; if that came from the primary, add --primary CONNINFO", err)
		}
		if err != nil {
			return fmt.Errorf("could not replay to the end of the history: %w", err)
		}
	}
	c, err := pgconn.ParseConfig(j.standby.Conninfo())
	if err != nil {
		return err
	}
	j.relay.standby.Store(c)
	// NewHistory discards an unfinished base backup, which may be of another backup.
	req := &pb.AttachRequest{Conninfo: j.relay.conninfo(c.User, c.Database), Kind: string(pg.KindReplay), NewHistory: j.history == nil}
	return j.Attach(context.WithoutCancel(ctx), req) // a canceled request could take effect after the cleanup
}

// ingest feeds the nodes until the replay ends, makes the history durable, and sets result.End.
func (j *job) ingest(ctx context.Context) error {
	// attached ends if the nodes fail. It outlasts ctx, since a signal is the normal end of Follow.
	attached, fail := context.WithCancelCause(context.WithoutCancel(ctx))
	var watching sync.WaitGroup
	defer watching.Wait()
	defer fail(nil)
	j.status.Store(&pb.StatusResponse{Follow: &pb.FollowStatus{}})
	watching.Go(func() { fail(j.watch(attached)) })
	running, interrupt := context.WithCancel(attached)
	defer interrupt()
	defer context.AfterFunc(ctx, interrupt)()

	err := j.replay(running)
	j.result.End = EndFailure
	following := j.followed.LSN != 0
	switch {
	case errors.Is(err, errReplaced) && following:
		j.result.End = EndAttach
		return nil
	case ctx.Err() != nil && following:
		j.result.End = EndInterrupted
		return j.persist(attached, j.followed)
	case ctx.Err() != nil:
		j.result.End = EndInterrupted
		return errors.Join(errors.New("interrupted; run the command again to continue"), j.catchUpWithCopy(attached))
	case err == nil && j.Replay.To == replay.Target{}, errors.As(err, new(*replay.UnreachedError)):
		j.result.End = EndArchive
		if j.Replay.Primary != "" {
			j.result.End = EndPrimary
		}
		j.result.EndProbed = !j.standby.EndIsCertain()
	case err == nil:
		j.result.End = EndTarget
	case errors.As(err, new(*replay.HoleError)):
		j.result.End = EndHole
	case !replay.Serves(err): // the standby or the nodes have failed
		return err
	}
	if failure := j.persist(running, j.standby.Position()); failure != nil {
		j.result.End = EndFailure
		return errors.Join(err, failure)
	}
	return err
}

// catchUpWithCopy lets the nodes get what an interrupted standby has, because a kept copy must not be ahead of the history.
func (j *job) catchUpWithCopy(ctx context.Context) error {
	if !j.KeepCopy || !j.replaying {
		return nil
	}
	end := j.standby.Position()
	if err := j.standby.Advance(ctx, end.LSN); err != nil {
		return err
	}
	return j.awaitReplicas(ctx, end.LSN, end.Timeline)
}

// replay waits for the nodes' base backup, which must precede all further WAL, and then replays the archive.
func (j *job) replay(ctx context.Context) error {
	err := j.await(ctx, func(st *pb.StatusResponse) bool {
		f := st.Follow
		j.Progress("importing the pages", int64(f.ImportBytesDone), int64(f.ImportBytesTotal), f.Message)
		return f.ConsistentLsn != 0 && f.ReadableLsn >= f.ConsistentLsn && j.announced(ctx)
	})
	if err == nil {
		j.replaying = true
		err = j.standby.Replay(ctx, func() pg.LSN {
			f := j.status.Load().Follow
			return pg.LSN(max(f.DurableLsn, f.ReadableLsn))
		})
	}
	return cmp.Or(context.Cause(ctx), err)
}

// persist returns when the replicas and the object store have the history up to end.
func (j *job) persist(ctx context.Context, end replay.Position) error {
	if err := j.awaitReplicas(ctx, end.LSN, end.Timeline); err != nil {
		return err
	}
	if j.status.Load().MissingReplicas > 0 {
		j.Note("some replicas lack the history because a node is down; run the command again when it is up")
	}
	h, err := j.mainLineage(ctx)
	if !h.GetBackedUp() {
		return err
	}
	j.Note("uploading the history to the object store")
	if err := backups.UploadThrough(ctx, j.Client, pageapi.Resolution{Branch: h.Number, LSN: end.LSN}, j.Timeout); err != nil {
		return fmt.Errorf(`could not upload the history: %w; run "everpage backup now" to try again`, err)
	}
	return nil
}

func (j *job) replayProgress(p replay.Progress) {
	switch p.Phase {
	case replay.Copying:
		j.Progress("copying the backup", p.Copied, p.Total, "")
	case replay.Recovering, replay.Replaying:
		j.Progress("replaying", 0, 0, p.Position.String())
	case replay.Waiting:
		if j.followed.LSN == 0 {
			j.Note(fmt.Sprintf(`following the archive from %s; "everpage changes" works meanwhile`, p.Position))
		}
		j.followed = p.Position
	}
}
