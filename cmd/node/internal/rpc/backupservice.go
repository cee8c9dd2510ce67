package rpc

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"time"

	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	"everpage/backup"
	"everpage/backup/store"
	"everpage/cmd/node/internal/objectstore"
	"everpage/cmd/node/internal/reconcile"
	pb "everpage/pageapi/pagepb/everpage/v1"
	"everpage/wal/pg"
)

// backupService answers what the commands around the store ask.
type backupService struct {
	pb.UnimplementedBackupServiceServer
	n *Services
}

func (s *backupService) objects() (*objectstore.Objects, error) {
	if s.n.objects == nil {
		return nil, errNoStore
	}
	return s.n.objects, nil
}

// storeStatus gives the errors of a store their codes.
func storeStatus(err error) error {
	code := codes.Internal
	switch {
	case err == nil:
		return nil
	case errors.Is(err, reconcile.ErrWrongStore):
		code = codes.FailedPrecondition
	case errors.Is(err, context.Canceled), errors.Is(err, context.DeadlineExceeded), errors.Is(err, store.ErrUnavailable), errors.Is(err, store.ErrThrottled):
		code = codes.Unavailable
	case errors.Is(err, store.ErrAuth):
		code = codes.PermissionDenied
	case errors.Is(err, backup.ErrNotLeader), errors.Is(err, backup.ErrTaken), errors.Is(err, store.ErrKey),
		errors.Is(err, store.ErrUnsupported), errors.Is(err, store.ErrArchived):
		code = codes.FailedPrecondition
	}
	return status.Error(code, err.Error())
}

func (s *backupService) Backups(ctx context.Context, _ *pb.BackupsRequest) (*pb.BackupsResponse, error) {
	b, err := s.objects()
	if err != nil {
		return nil, err
	}
	resp := &pb.BackupsResponse{Store: b.Store.String(), Copies: copiesToWire(s.n.cluster.State())}
	if st, ok := s.n.follow.Archiver.Status(); ok {
		resp.Archive = &pb.WalArchive{BeginLsn: uint64(st.Begin), EndLsn: uint64(st.End), LagBytes: st.Lag()}
		for _, g := range st.Gaps {
			resp.Archive.Gaps = append(resp.Archive.Gaps, g.String())
		}
		if st.Err != nil {
			resp.Archive.Error = st.Err.Error()
		}
	}
	up := b.Uploader.Status()
	if up.Err != nil && !errors.Is(up.Err, backup.ErrConflict) { // another node was faster; doctor reports it if that lasts
		resp.Error = up.Err.Error()
	}
	if !up.LastLayer.IsZero() {
		resp.LastUploadUs = up.LastLayer.UnixMicro()
	}
	var at pg.LSN
	if resp.LagBytes, at = b.Lag(); resp.LagBytes > 0 {
		resp.LagSeconds = s.n.lagSeconds(s.n.cluster.State().MainBranch(), at)
	}
	resp.Retention, resp.LocalBytes = s.n.cluster.State().Kept().String(), s.n.store.Stats().DiskBytes
	if a := resp.Archive; a != nil && a.LagBytes > 0 {
		a.LagSeconds = s.n.lagSeconds(s.n.cluster.State().MainBranch(), pg.LSN(a.EndLsn))
	}
	s.noteWrongStore(ctx, resp)
	left, ferr := b.Restorer.Status()
	resp.ShardsToRestore = uint32(left)
	if ferr != nil {
		resp.RestoreError = ferr.Error()
	}
	u := b.Store.Usage()
	resp.Usage = &pb.StoreUsage{
		Puts: u.Puts, Gets: u.Gets, Stats: u.Stats, Deletes: u.Deletes, Lists: u.Lists, Failures: u.Failures,
		UploadedBytes: u.Uploaded, DownloadedBytes: u.Downloaded,
	}
	// How far behind the store is must be told above all when the store is away.
	listCtx, cancel := context.WithTimeout(ctx, manifestsWait)
	defer cancel()
	reach, rootErr := b.Recoverable(listCtx)
	if errors.Is(rootErr, objectstore.ErrNotConfirmed) {
		resp.Error = rootErr.Error()
		return resp, nil
	}
	list, err := b.Source.Manifests(listCtx, b.Branches(), s.n.store.Shards())
	if err == nil && (reach == nil || !errors.Is(rootErr, context.DeadlineExceeded)) { // a known root serves for a slow store
		err = rootErr
	}
	if err != nil {
		resp.Error = joinText(resp.Error, "could not list the object store: "+err.Error())
	}
	for _, m := range backup.Summarize(list) {
		resp.ObjectBytes += uint64(m.Bytes)
		m.Newest = reach[m.Branch].Layers
		m.Oldest = max(m.Oldest, s.n.store.Oldest(m.Branch))
		resp.Branches = append(resp.Branches, &pb.BranchBackup{
			Branch: m.Branch, OldestLsn: uint64(m.Oldest), NewestLsn: uint64(m.Newest), Shards: uint32(m.Shards), Layers: uint64(m.Layers), Bytes: uint64(m.Bytes),
		})
	}
	main := s.n.cluster.State().Main
	hasManifests := slices.ContainsFunc(list, func(m *backup.Manifest) bool { return m.Branch == main })
	if len(list) > 0 && main != 0 && !hasManifests && reach[main].End == 0 { // older lineages must not pass for its backup
		resp.Branches = append(resp.Branches, &pb.BranchBackup{Branch: main})
	}
	return resp, nil
}

// manifestsWait bounds how long a status waits for manifests that aren't known here.
const manifestsWait = 5 * time.Second

func joinText(a, b string) string {
	if a == "" {
		return b
	}
	return a + "; " + b
}

func (s *backupService) BackupNow(ctx context.Context, req *pb.BackupNowRequest) (*pb.BackupsResponse, error) {
	b, err := s.objects()
	if err != nil {
		return nil, err
	}
	if err := b.RefuseWrongStore(ctx); err != nil {
		return nil, storeStatus(err)
	}
	if err := b.Backend.CheckPresent(ctx); errors.Is(err, backup.ErrEmptyStore) {
		if !req.Rebuild {
			return nil, storeStatus(err)
		}
		for _, n := range s.n.clusterStatus(ctx).Nodes {
			if h := n.GetHealth().GetStore(); n.Alive && (h == nil || h.BackupSeen) {
				return nil, status.Errorf(codes.FailedPrecondition, "node %s may still rely on the lost backup; restart it with this release and the same --store, then try again", n.Name)
			}
		}
	} else if err := b.CheckOwner(ctx); errors.Is(err, backup.ErrTaken) || errors.Is(err, reconcile.ErrWrongStore) {
		return nil, storeStatus(err) // the upload would first wait for the archive
	}
	if req.RepairOnly {
		_, err := b.RepairHere(ctx, req.Damaged)
		return &pb.BackupsResponse{}, storeStatus(err)
	}
	upload := b.UploadNow
	if req.Rebuild {
		upload = b.Rebuild
	}
	if err := upload(ctx); err != nil {
		if st, _ := s.n.follow.Archiver.Status(); st.Err != nil && !errors.As(err, new(*store.Error)) {
			err = fmt.Errorf("%w: WAL is not being archived: %v", err, st.Err)
		}
		return nil, storeStatus(err)
	}
	return s.Backups(ctx, nil)
}

// collectStore deletes in the store, or tells what would go. The node must lead.
func (s *backupService) collectStore(ctx context.Context, dryRun bool) (*pb.CollectGarbageResponse, error) {
	b, err := s.objects()
	if err != nil {
		return nil, err
	}
	removed, err := b.Collector().Collect(ctx, dryRun)
	resp := &pb.CollectGarbageResponse{Done: err == nil, Store: true}
	for _, i := range removed {
		resp.Objects = append(resp.Objects, i.Name)
		resp.Bytes += uint64(i.Size)
	}
	return resp, storeStatus(err)
}

// ProbeStore tells whether this node reaches the store, and may write there.
func (s *backupService) ProbeStore(ctx context.Context, req *pb.ProbeStoreRequest) (*pb.ProbeStoreResponse, error) {
	b, err := s.objects()
	if err != nil {
		return nil, err
	}
	p, _ := s.n.store.Progress(s.n.cluster.State().MainBranch())
	resp := &pb.ProbeStoreResponse{ReadableLsn: uint64(p.Readable), Examined: req.Examine}
	if b.ReadOnly() { // reading is the only capability that it needs
		_, err := b.Owner.Newest(ctx)
		return resp, storeStatus(err)
	}
	if err := b.RefuseWrongStore(ctx); err != nil {
		return nil, storeStatus(err)
	}
	if req.Examine {
		problems, err := b.Backend.Examine(ctx)
		if err != nil {
			return nil, storeStatus(err)
		}
		resp.Problems = problemsToWire(problems)
		if slices.ContainsFunc(problems, func(p store.Problem) bool { return !p.Warning }) {
			return resp, nil // an error below would hide them
		}
	}
	if err := b.CheckOwner(ctx); err != nil {
		return nil, storeStatus(err)
	}
	warnings, err := b.Probe(ctx)
	if err != nil {
		return nil, storeStatus(err)
	}
	resp.Problems = append(resp.Problems, problemsToWire(warnings)...)
	if req.Examine {
		missing, err := b.FindMissing(ctx)
		if err != nil {
			return nil, storeStatus(err)
		}
		resp.Problems = append(resp.Problems, problemsToWire(missing)...)
	}
	return resp, nil
}
