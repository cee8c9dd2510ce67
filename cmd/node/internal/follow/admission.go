package follow

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"sync"

	"everpage/chunk"
	"everpage/cluster"
	"everpage/cluster/command"
	"everpage/cluster/fsm"
	"everpage/cmd/internal/hint"
	"everpage/cmd/node/internal/succession"
	"everpage/wal"
	"everpage/wal/pg"
	"everpage/wal/stream"
)

// This file gathers the facts for succession.Decide. As the filter of the source's Connector, it keeps the receiver from
// streaming from a server that is not followed, and makes all connections skip such a server among several hosts. That keeps
// slots, settings and positions from being taken from a rehearsal on another attached host.

// admission implements stream.Filter.
type admission struct {
	env
	localReplay func(branch uint32) Replay // Follower.LocalReplay
	feeding     func() *feed               // returns nil while no lineage is being received
	silent      sync.Map                   // set of the addresses whose last probe hung
}

// Streams implements stream.Filter.
func (a *admission) Streams(address string) bool {
	w := a.feeding()
	if w == nil || w.st.Branch != a.cluster.State().Main {
		return false
	}
	status := w.receiver.Status()
	return status.State == stream.Streaming && status.Address == address
}

// Silent implements stream.Filter. Such a host is tried last, or each connection to a successor would wait for the lost machine.
func (a *admission) Silent(address string) bool {
	_, ok := a.silent.Load(address)
	return ok
}

// judgment is the verdict on a server. As an error, it says why the server is not followed.
type judgment struct {
	succession.Descent
	candidate stream.Candidate
	verdict   succession.Verdict
	reason    string
	state     *cluster.State // in which it was made
}

func (j *judgment) Error() string {
	text := fmt.Sprintf("the server at %s, on timeline %d, is not followed, because %s", j.candidate.Address, j.candidate.Server.Timeline, j.reason)
	return text + "; " + j.remedy()
}

func (j *judgment) Unwrap() error { return stream.ErrNotFollowed }

func (j *judgment) remedy() string {
	accept := "everpage attach --accept " + hint.Quote(j.candidate.Address)
	switch j.verdict {
	case succession.NeedsAttach:
		return "if that server is to be the primary, run: " + forSource(j.state, accept)
	case succession.NeedsNewHistory:
		return "if that server is to be the primary, start a new history, which keeps the present one: " + forSource(j.state, accept+" --new-history")
	case succession.Fenced:
		return PendingRemedy(j.state)
	}
	return "stop that server; if it has commits that you need, first copy them out, or attach it as a new source with --source NAME"
}

// bestJudgment returns, among the rejections of several hosts, the one that is easiest to overrule, or nil.
func bestJudgment(err error) (best *judgment) {
	switch e := err.(type) {
	case *judgment:
		return e
	case interface{ Unwrap() error }:
		return bestJudgment(e.Unwrap())
	case interface{ Unwrap() []error }:
		for _, attempt := range e.Unwrap() {
			if j := bestJudgment(attempt); j != nil && (best == nil || j.verdict < best.verdict) {
				best = j
			}
		}
	}
	return best
}

// forSource makes the commands in a text name their source, unless that is the default one.
func forSource(s *cluster.State, text string) string { return hint.For(s.Source.Name, text) }

// succession returns what a command needs that moves main to the server.
func (j *judgment) succession() command.Succession {
	return command.Succession{Epoch: j.state.TakeOvers.Epoch, TakeOver: j.TakeOver()}
}

// continuesSystem reports whether a server belongs to the database system of an imported main.
func continuesSystem(s *cluster.State, server stream.Server) bool {
	main := s.Branch(0)
	return main != nil && main.Imported && s.SystemOf(0).SystemIdentifier == server.SystemID
}

// Admit implements stream.Filter.
func (a *admission) Admit(ctx context.Context, c stream.Candidate) error {
	s := a.cluster.State()
	switch {
	case c.Server.InRecovery: // a standby confirms no commits, and its own primary decides where it goes
		return nil
	case s.Beginning():
		return a.admitToBaseBackup(s, c)
	case !continuesSystem(s, c.Server):
		return nil
	case c.History == nil && c.Server.Timeline != s.FollowedTimeline():
		return fmt.Errorf("%w: it is on timeline %d, and main on timeline %d", stream.ErrNotFollowed, c.Server.Timeline, s.FollowedTimeline())
	case c.History == nil:
		return nil
	}
	j, err := a.judge(ctx, s, c)
	if err != nil {
		return err
	}
	if j.verdict != succession.Follow {
		return j
	}
	return nil
}

// admitToBaseBackup applies while a new history has no timeline history to compare with. It admits the server for which
// that history was begun, and its promoted standbys.
func (a *admission) admitToBaseBackup(s *cluster.State, c stream.Candidate) error {
	if c.History == nil {
		return nil
	}
	laterCopy := func(f succession.Fork) bool { return f.Maker != succession.Promotion && f.To > s.Follow.Timeline }
	if c.Server.Timeline >= s.Follow.Timeline && !slices.ContainsFunc(succession.Forks(*c.History), laterCopy) {
		return nil
	}
	return &judgment{candidate: c, state: s, verdict: succession.NeedsNewHistory, reason: "a new history was begun for another server"}
}

// judge decides on a server whose History is known.
func (a *admission) judge(ctx context.Context, s *cluster.State, c stream.Candidate) (*judgment, error) {
	var server succession.Server
	main, err := mainHistory(s)
	if err != nil {
		return nil, err
	}
	server.Descent = succession.Trace(main, *c.History)
	if server.Copy != nil {
		server.Superseded = hasLineage(s, *server.Copy)
		server.AtLastAddress = a.isLastAddress(s, c.Address)
	}
	if server.Copy != nil && server.Copy.Latest && s.TakeOvers.Pending.ID == "" {
		server.Completeness = a.completeness(ctx, s.Main, server.Parting)
	}
	verdict, reason := succession.Decide(s.TakeOvers, server)
	return &judgment{Descent: server.Descent, candidate: c, verdict: verdict, reason: reason, state: s}, nil
}

// hasLineage reports whether a lineage of main's history goes through a fork.
func hasLineage(s *cluster.State, fork succession.Fork) bool {
	return slices.ContainsFunc(s.Branches, func(b fsm.Branch) bool {
		h, err := HistoryOf(&b)
		return err == nil && s.SameHistory(b.Number, s.Main) && slices.Contains(succession.Forks(h), fork)
	})
}

// isLastAddress reports whether the nodes last streamed from an address. Among several hosts, that is the one that has
// their slots for main's timeline.
func (e env) isLastAddress(s *cluster.State, address string) bool {
	if s.Follow.Conninfo == "" {
		return false
	}
	if hosts, err := stream.Hosts(s.Follow.Conninfo); err == nil && len(hosts) == 1 {
		return hosts[0].Address == address
	}
	server := command.SlotServer{Source: s.SourceName(), Address: address, SystemIdentifier: s.Follow.SystemIdentifier, Timeline: s.FollowedTimeline()}
	return len(e.cluster.SlotRecords().Find(server).Slots) > 0
}

// completeness tells whether any node has a commit of main after an LSN.
func (a *admission) completeness(ctx context.Context, main uint32, after pg.LSN) succession.Completeness {
	replayed := a.applied(main) // before the search, which covers at least that much
	err := a.store.Commits(ctx, main, after, func(c chunk.Commit) error {
		if c.Commit {
			return errCommitFound
		}
		return nil
	})
	if errors.Is(err, errCommitFound) {
		return succession.Incomplete
	}
	if err != nil || after < a.cluster.State().Horizon(main).Applied {
		return succession.Unknown
	}
	own, peers := a.localReplay(main), a.askPeers(ctx, main)
	if own.Partial || len(peers.Uncertain()) > 0 || max(own.End, peers.Newest().End()) > max(replayed, after) {
		return succession.Unknown
	}
	return succession.Complete
}

var errCommitFound = errors.New("a commit was found")

// mainHistory returns the timeline history of main, which is empty if there is no lineage.
func mainHistory(s *cluster.State) (wal.History, error) {
	main := s.Branch(0)
	if main == nil {
		return wal.History{}, nil
	}
	return HistoryOf(main)
}
