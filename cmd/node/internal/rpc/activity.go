package rpc

import (
	"cmp"
	"context"
	"errors"
	"slices"

	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	"everpage/chunk/activity"
	pb "everpage/pageapi/pagepb/everpage/v1"
	"everpage/wal/pg"
)

// Bounds of an answer.
const (
	maxActivitySteps     = 500
	maxActivityRelations = 1000
	maxActivityMinutes   = 100 * 366 * 24 * 60
)

var errPast = errors.New("older than what was asked for")

// Activity sums what this node counted as it ingested WAL. Each node decodes all WAL, so any node can answer for the cluster.
func (a *admin) Activity(ctx context.Context, r *pb.ActivityRequest) (*pb.ActivityResponse, error) {
	from, to := activity.NumberOf(pg.Timestamp(r.FromUs)), activity.NumberOf(pg.Timestamp(r.ToUs))
	if from > to || to-from > maxActivityMinutes || r.Steps == 0 || r.Steps > maxActivitySteps || r.Relations > maxActivityRelations {
		return nil, status.Errorf(codes.InvalidArgument, "invalid request: the period must end after it starts and span at most 100 years, "+
			"with 1 to %d steps and at most %d relations", maxActivitySteps, maxActivityRelations)
	}
	branch := a.n.pages.branch(r.Branch)
	progress, ok := a.n.store.Progress(branch)
	if !ok {
		return nil, status.Errorf(codes.NotFound, "%v", noData(branch))
	}
	t := activity.NewTable(from, to, int(r.Steps))
	pass := func(relations bool, take func(*activity.Minute)) (whole bool, err error) {
		err = a.n.store.Activity(ctx, branch, progress.Readable, relations, func(m *activity.Minute) error {
			take(m)
			if t.Before(m) {
				return errPast
			}
			return nil
		})
		if errors.Is(err, errPast) {
			return true, nil
		}
		return false, err
	}
	whole, err := pass(false, t.Kinds)
	t.End(whole)
	if err == nil && r.Relations > 0 {
		if _, err = pass(true, t.Rank); err == nil {
			t.Choose(int(r.Relations))
			_, err = pass(true, t.Relations)
		}
	}
	if err != nil {
		return nil, adminError(err)
	}
	return activityToWire(branch, t), nil
}

func activityToWire(branch uint32, t *activity.Table) *pb.ActivityResponse {
	resp := &pb.ActivityResponse{Branch: branch, FromUs: int64(activity.TimeOf(t.From)), StepSeconds: uint32(t.Step * 60), UnknownMinutes: t.Unknown, Others: amounts(t.Rest)}
	for rmgr, s := range t.ByKind {
		resp.Kinds = append(resp.Kinds, &pb.KindActivity{Name: rmgr.String(), Wal: amounts(s)})
	}
	slices.SortFunc(resp.Kinds, func(a, b *pb.KindActivity) int {
		return cmp.Or(cmp.Compare(total(b.Wal.Bytes), total(a.Wal.Bytes)), cmp.Compare(a.Name, b.Name))
	})
	for _, rel := range t.Busiest() {
		resp.Relations = append(resp.Relations, &pb.RelationActivity{Spc: rel.Spc, Db: rel.DB, Rel: rel.Rel, Wal: amounts(t.ByRelation[rel])})
	}
	return resp
}

func total(list []uint64) (n uint64) {
	for _, x := range list {
		n += x
	}
	return n
}

func amounts(s activity.Series) *pb.WALAmounts {
	w := &pb.WALAmounts{}
	for _, c := range s {
		w.Records, w.Bytes, w.ImageBytes = append(w.Records, c.Records), append(w.Bytes, c.Bytes), append(w.ImageBytes, c.Images)
	}
	return w
}
