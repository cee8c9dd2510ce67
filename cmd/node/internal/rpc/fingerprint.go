package rpc

import (
	"context"
	"encoding/binary"
	"time"

	"github.com/cespare/xxhash/v2"

	"everpage/chunk/ingest"
	"everpage/cluster/fsm"
	"everpage/cmd/node/internal/follow"
	"everpage/pageapi"
	"everpage/wal/pg"
)

// fingerprints implements pageapi.Cluster. Clones store fingerprints, so the way they are computed must never change.
type fingerprints struct{ n *Services }

// Identity implements pageapi.Cluster.
func (f fingerprints) Identity() pageapi.Identity { return identityOf(f.n.cluster.State()) }

func identityOf(s *fsm.State) pageapi.Identity {
	id := pageapi.Identity{Cluster: s.ID, Main: s.MainBranch(), MainEpoch: s.Follow.Epoch}
	if s.Source.ID != "" { // each source counts its own epochs
		id.Cluster += "/" + s.Source.ID
	}
	if b := s.Named.Number(s.Main); b != nil { // and so does each branch
		id.Cluster += "/" + b.Name
	}
	id.Source, id.SourceUnused = s.SourceName(), !s.InUse() || s.Source.Removed > 0
	return id
}

// Fingerprint implements pageapi.Cluster. The time of a commit, in microseconds, identifies all WAL before it. Both it
// and the control state survive collection at a leased LSN.
func (f fingerprints) Fingerprint(ctx context.Context, want pageapi.Position, wait time.Duration) (fp pageapi.Fingerprint, err error) {
	if s := f.n.cluster.State(); s.Branch(want.Branch) != nil {
		fp.SystemID = s.SystemOf(want.Branch).SystemIdentifier
	}
	at, err := f.n.pages.Position(ctx, want, wait)
	if err != nil {
		return fp, &pageapi.AbsentError{Absence: f.absence(want, pageapi.Caller(ctx).Limited()), Err: err}
	}
	note, err := f.n.pages.note(at.Branch)
	if err != nil {
		return fp, err
	}
	file, err := pg.ReadControl(note.ControlFile)
	if err != nil {
		return fp, err
	}
	control, err := ingest.LoadState(f.n.store, at.Branch, at.LSN)
	if err != nil {
		return fp, coded(err)
	}
	last, _, err := f.n.store.Neighbours(at.Branch, at.LSN)
	if err != nil {
		return fp, coded(err)
	}
	fields := []uint64{uint64(control.Timeline), uint64(control.NextXID), uint64(control.CheckPointRedo), uint64(control.CheckPointTime)}
	from := at.LSN - min(at.LSN, fingerprintWAL)
	if last != nil {
		fields = append(fields, uint64(last.End), uint64(last.XID), uint64(last.Time))
		from = max(from, last.End)
	}
	var b []byte
	for _, field := range fields {
		b = binary.LittleEndian.AppendUint64(b, field)
	}
	return pageapi.Fingerprint{SystemID: file.SystemID, State: xxhash.Sum64(b), WAL: f.hashWAL(ctx, at, from)}, nil
}

// fingerprintWAL is how many bytes of WAL a fingerprint covers at most.
const fingerprintWAL = 8192

// hashWAL hashes the WAL from an LSN up to a position. It returns 0 if that is no longer at hand.
func (f fingerprints) hashWAL(ctx context.Context, at pageapi.Position, from pg.LSN) uint64 {
	b := make([]byte, at.LSN-from)
	if len(b) > 0 && !f.n.follow.ReadRecent(ctx, at.Branch, b, from) {
		return 0
	}
	return max(1, xxhash.Sum64(b))
}

// connectGrace is how long after its start a node that has not heard from the primary still expects WAL.
const connectGrace = 5 * time.Second

// absence tells whether a position that is not readable may still arrive.
func (f fingerprints) absence(at pageapi.Position, limited bool) pageapi.Absence {
	s, store := f.n.cluster.State(), f.n.store
	next := s.NextBranch
	if limited { // that also counts the branches of other sources
		next = nextOwnBranch(s)
	}
	if s.Branch(at.Branch) == nil && at.Branch < next {
		return pageapi.AbsentDeleted
	}
	p, here := store.Progress(at.Branch)
	if here && p.Consistent != 0 && at.LSN < store.Oldest(at.Branch) && !f.n.pages.leased(at) {
		if time.Since(f.n.began) < connectGrace { // its copy of the cluster's state may lack the lease
			return pageapi.AbsentPending
		}
		return pageapi.AbsentDeleted
	}
	if fork, left := s.MainLeft(at.Branch); left && fork < at.LSN && here && p.Readable < at.LSN {
		return pageapi.AbsentEnded
	}
	if s.Named.Number(at.Branch) != nil {
		return pageapi.AbsentPending
	}
	following := f.n.follow.Status()
	known := following.Durable
	if following.State == follow.StateStreaming {
		known = max(known, following.PrimaryEnd)
	}
	switch {
	case here && at.LSN <= p.Readable, // it has arrived meanwhile, or cannot be proven
		s.Main != 0 && following.Consistent == 0, // the node has only just joined
		following.Readable < min(at.LSN, known),
		following.PrimaryEnd == 0 && time.Since(f.n.began) < connectGrace:
		return pageapi.AbsentPending
	}
	return pageapi.AbsentEnded
}
