package follow

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"time"

	"everpage/cmd/node/internal/duty"
	"everpage/wal/retry"
)

// WatchDuties reports the follower's state to the duty board until ctx ends.
func (f *Follower) WatchDuties(ctx context.Context) error {
	board, before := f.opt.Duties, ""
	for retry.Sleep(ctx, retry.UntilTick(time.Second)) == nil {
		f.mu.Lock()
		state, message, st := f.current, f.message, f.target
		f.mu.Unlock()
		switch awaitsImport := !st.Mine && (st.Beginning || !st.Imported); {
		case state == StateDetached, awaitsImport:
			board.Forget(duty.Follow, "")
		case state == stateWaiting, state == StateStopped:
			board.Report(duty.Follow, "", errors.New(message))
		case state != stateConnecting && state == before: // a retry that streams for a moment and fails is no success
			board.Report(duty.Follow, "", nil)
		}
		before = state
		f.reportOldArchivers()
	}
	return context.Cause(ctx)
}

// reportOldArchivers reports the archivers of the timelines that the primary has left.
func (f *Follower) reportOldArchivers() {
	f.archivers.mu.Lock()
	archivers := maps.Clone(f.archivers.by)
	f.archivers.mu.Unlock()
	running := map[string]bool{}
	for branch, a := range archivers {
		if branch != f.inUse() && f.cluster.IsLeader() {
			subject := fmt.Sprint("lineage ", branch)
			running[subject] = true
			f.opt.Duties.Report(duty.ArchiveOld, subject, a.Status().Err)
		}
	}
	f.opt.Duties.Retain(duty.ArchiveOld, func(subject string) bool { return running[subject] })
}
