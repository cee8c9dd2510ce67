package rpc

import (
	"context"
	"time"

	"everpage/chunk"
	"everpage/pageapi"
	pb "everpage/pageapi/pagepb/everpage/v1"
	"everpage/wal/pg"
)

const (
	maxNotableItems = 10_000           // transactions, files, relations and 128 bytes of messages after which an answer ends
	notableWait     = 10 * time.Second // for a node that lags behind the requested LSN
)

// ListNotable answers from this node's notes. Each node decodes all WAL, so any node can answer for the cluster.
func (a *admin) ListNotable(ctx context.Context, r *pb.ListNotableRequest) (*pb.ListNotableResponse, error) {
	resp, err := a.listNotable(ctx, r)
	return resp, pageapi.StatusOf(coded(err))
}

func (a *admin) listNotable(ctx context.Context, r *pb.ListNotableRequest) (*pb.ListNotableResponse, error) {
	at, err := a.n.pages.Position(ctx, pageapi.Position{Branch: r.Branch, LSN: pg.LSN(r.At)}, notableWait)
	if err != nil {
		return nil, err
	}
	resp, after, items := &pb.ListNotableResponse{}, pg.LSN(r.After), 0
	gap, err := a.n.store.Notes(ctx, at.Branch, after, at.LSN, func(n chunk.Note) bool {
		if items >= maxNotableItems {
			resp.Next = uint64(n.End)
			return false
		}
		if n.DDL || n.Partial || n.IsUndo() || uint64(n.Rows()) >= r.MinRows {
			resp.Transactions = append(resp.Transactions, noteToWire(&n))
			items += 1 + len(n.Files) + len(n.Relations)
			for _, m := range n.Messages {
				items += 1 + (len(m.Prefix)+len(m.Content))/128
			}
		}
		return true
	})
	if err != nil {
		return nil, err
	}
	if from := max(after, pg.LSN(resp.Next)); from < gap {
		resp.Gaps = []*pb.LSNRange{{After: uint64(from), At: uint64(gap)}}
	}
	return resp, nil
}

func noteToWire(n *chunk.Note) *pb.NotableTransaction {
	w := &pb.NotableTransaction{
		Xid: n.XID, TimeUs: int64(n.Time), FirstLsn: uint64(n.First), StartLsn: uint64(n.Start), EndLsn: uint64(n.End),
		Ddl: n.DDL, Partial: n.Partial, Db: n.Database, Relations: n.Relations, Messages: messagesToWire(n.Messages),
	}
	for _, f := range n.Files {
		w.Files = append(w.Files, &pb.NotableFile{
			Spc: f.Spc, Db: f.DB, Rel: f.Rel, Inserted: uint64(f.Inserted), Updated: uint64(f.Updated), Deleted: uint64(f.Deleted),
		})
	}
	return w
}
