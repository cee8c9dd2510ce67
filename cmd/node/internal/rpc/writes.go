package rpc

import (
	"context"
	"slices"

	"everpage/chunk"
	"everpage/pageapi"
	pb "everpage/pageapi/pagepb/everpage/v1"
	"everpage/wal/pg"
)

// writeListBytes is the memory that a call counts against its client's quota, and after which an answer ends.
const writeListBytes = 4 << 20

// ListWrites answers for the cluster, like ListNotable.
func (a *admin) ListWrites(ctx context.Context, r *pb.ListWritesRequest) (*pb.ListWritesResponse, error) {
	release, err := pageapi.Hold(ctx, writeListBytes)
	if err != nil {
		return nil, err
	}
	defer release()
	resp, err := a.listWrites(ctx, r)
	return resp, pageapi.StatusOf(coded(err))
}

func (a *admin) listWrites(ctx context.Context, r *pb.ListWritesRequest) (*pb.ListWritesResponse, error) {
	at, err := a.n.pages.Position(ctx, pageapi.Position{Branch: r.Branch, LSN: pg.LSN(r.At)}, notableWait)
	if err != nil {
		return nil, err
	}
	resp, after, size := &pb.ListWritesResponse{At: uint64(at.LSN)}, pg.LSN(r.After), 0
	var gaps []chunk.Gap
	switch {
	case after > at.LSN:
		err = pageapi.Errorf(pageapi.Invalid, "the range starts at %s, after its end at %s", after, at.LSN)
	case r.Intervals > 0:
		var h *chunk.Histogram
		if h, gaps, err = chunk.CountWrites(ctx, a.n.store, at.Branch, after, at.LSN, r.Intervals); err == nil {
			resp.WidthUs, resp.Buckets = int64(h.Width), bucketsToWire(h)
		}
	default:
		gaps, err = chunk.ListWrites(ctx, a.n.store, at.Branch, after, at.LSN, func(c chunk.Commit, w *chunk.Writes) bool {
			resp.Commits = append(resp.Commits, writesToWire(c, w))
			if size += 160 + 16*len(w.Files) + 4*len(w.Subtransactions); size >= writeListBytes {
				resp.Next = uint64(c.End)
			}
			return resp.Next == 0
		})
	}
	for _, g := range gaps {
		resp.Gaps = append(resp.Gaps, &pb.LSNRange{After: uint64(g.After), At: uint64(g.At)})
	}
	if err != nil || !r.Messages {
		return resp, err
	}
	messages, err := chunk.Messages(a.n.store, at.Branch, at.LSN)
	resp.Messages = messagesToWire(messages)
	return resp, err
}

func writesToWire(c chunk.Commit, w *chunk.Writes) *pb.CommitWrites {
	files := make([]uint32, 0, 4*len(w.Files))
	for _, f := range w.Files {
		files = append(files, f.Spc, f.DB, f.Rel, uint32(f.Kinds))
	}
	return &pb.CommitWrites{
		Xid: c.XID, TimeUs: int64(c.Time), FirstLsn: uint64(w.First), StartLsn: uint64(c.Start), EndLsn: uint64(c.End),
		Ddl: w.DDL, Partial: w.Partial, Files: files, Subtransactions: slices.Clone(w.Subtransactions),
	}
}

func bucketsToWire(h *chunk.Histogram) (wire []*pb.WriteBucket) {
	for i, b := range h.Buckets {
		f := h.Keys[i]
		wire = append(wire, &pb.WriteBucket{
			Spc: f.Spc, Db: f.DB, Rel: f.Rel, Kind: uint32(f.Kinds), Transactions: b.Transactions,
			StartLsn: uint64(b.Start), EndLsn: uint64(b.End), FirstUs: int64(b.First), LastUs: int64(b.Last),
		})
	}
	return wire
}

func messagesToWire(messages []chunk.Message) (wire []*pb.LogicalMessage) {
	for _, m := range messages {
		wire = append(wire, &pb.LogicalMessage{Prefix: []byte(m.Prefix), Content: []byte(m.Content), Truncated: m.Truncated})
	}
	return wire
}
