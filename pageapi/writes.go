package pageapi

import (
	"cmp"
	"context"
	"slices"
	"time"

	pb "everpage/pageapi/pagepb/everpage/v1"
	"everpage/wal/pg"
)

// WriteKinds is a set of operations on heap tuples.
type WriteKinds uint8

// The operations. An UPDATE that moves a row to another partition deletes and inserts.
const (
	Inserts WriteKinds = 1 << iota
	Updates
	Deletes
)

// FileWrites is how a transaction wrote one heap file, which may be that of a catalog or a TOAST table.
type FileWrites struct {
	File  pg.RelFileLocator
	Kinds WriteKinds
}

// CommitWrites is what a transaction wrote, including the subtransactions that committed with it.
type CommitWrites struct {
	Commit
	First           pg.LSN       // the start of its first record that wrote a tuple, or else Start
	DDL             bool         // it may have changed definitions, or dropped and filled files that Files lacks
	Partial         bool         // the lists may be incomplete, and First may be too late
	Files           []FileWrites // in ascending order, without planner statistics
	Subtransactions []pg.TransactionID
}

// Writes calls fn for each commit that ends in (after, at.LSN], in WAL order, except for those in the gaps that it
// returns. Gaps are ranges that an older release ingested. fn may retain its argument.
func (c *Client) Writes(ctx context.Context, at Position, after pg.LSN, fn func(CommitWrites) error) (gaps []LSNRange, err error) {
	req := &pb.ListWritesRequest{Branch: at.Branch, After: uint64(after), At: uint64(at.LSN)}
	for {
		resp, err := c.listWrites(ctx, req)
		if err != nil {
			return nil, err
		}
		for _, w := range resp.Commits {
			commit := CommitWrites{
				Commit: Commit{XID: w.Xid, Time: pg.Timestamp(w.TimeUs), Start: pg.LSN(w.StartLsn), End: pg.LSN(w.EndLsn)},
				First:  pg.LSN(w.FirstLsn), DDL: w.Ddl, Partial: w.Partial, Subtransactions: w.Subtransactions,
				Files: make([]FileWrites, len(w.Files)/4),
			}
			for i := range commit.Files {
				f := w.Files[4*i:]
				commit.Files[i] = FileWrites{pg.RelFileLocator{Spc: f[0], DB: f[1], Rel: f[2]}, WriteKinds(f[3])}
			}
			slices.SortFunc(commit.Files, compareFileWrites)
			if err := fn(commit); err != nil {
				return nil, err
			}
		}
		if gaps = appendGaps(gaps, resp.Gaps); resp.Next == 0 {
			return gaps, nil
		}
		req.After, req.At = resp.Next, resp.At
	}
}

func compareFileWrites(a, b FileWrites) int {
	return cmp.Or(a.File.Compare(b.File), cmp.Compare(a.Kinds, b.Kinds))
}

// WriteSeries counts over time the transactions that made one kind of write to one file.
type WriteSeries struct {
	FileWrites
	Buckets []WriteBucket // the nonempty ones, in WAL order
}

// WriteBucket is a group of successive transactions of a series.
type WriteBucket struct {
	Transactions int64
	Start, End   pg.LSN       // the start of the first commit record, and the end of the last
	First, Last  pg.Timestamp // the times of these two
}

// WriteRates is the answer of Client.WriteRates.
type WriteRates struct {
	Series []WriteSeries
	Width  time.Duration // of the intervals; a bucket starts within its interval, and may extend into the next
	Gaps   []LSNRange    // as for Writes
}

// WriteRates counts the transactions without DDL that wrote fewer than 100 tuples and commit in (after, at.LSN]. It
// divides the time from the first commit to the last into the given number of intervals, or fewer if there are very many
// series. Its cost depends mostly on that number, since nodes keep summaries.
func (c *Client) WriteRates(ctx context.Context, at Position, after pg.LSN, intervals int) (*WriteRates, error) {
	resp, err := c.listWrites(ctx, &pb.ListWritesRequest{Branch: at.Branch, After: uint64(after), At: uint64(at.LSN), Intervals: uint32(max(intervals, 1))})
	if err != nil {
		return nil, err
	}
	series := map[FileWrites][]WriteBucket{}
	slices.SortFunc(resp.Buckets, func(a, b *pb.WriteBucket) int { return cmp.Compare(a.StartLsn, b.StartLsn) })
	for _, b := range resp.Buckets {
		key := FileWrites{pg.RelFileLocator{Spc: b.Spc, DB: b.Db, Rel: b.Rel}, WriteKinds(b.Kind)}
		series[key] = append(series[key], WriteBucket{b.Transactions, pg.LSN(b.StartLsn), pg.LSN(b.EndLsn), pg.Timestamp(b.FirstUs), pg.Timestamp(b.LastUs)})
	}
	out := &WriteRates{Width: time.Duration(resp.WidthUs) * time.Microsecond, Gaps: appendGaps(nil, resp.Gaps)}
	for key, buckets := range series {
		out.Series = append(out.Series, WriteSeries{key, buckets})
	}
	slices.SortFunc(out.Series, func(a, b WriteSeries) int { return compareFileWrites(a.FileWrites, b.FileWrites) })
	return out, nil
}

// Messages returns the logical messages of the transaction whose commit record ends at a position. known is false if
// no commit ends there, or it is in a gap or partial; see Writes.
func (c *Client) Messages(ctx context.Context, commit Position) (messages []Message, known bool, err error) {
	resp, err := c.listWrites(ctx, &pb.ListWritesRequest{Branch: commit.Branch, After: uint64(commit.LSN - 1), At: uint64(commit.LSN), Messages: true})
	if err != nil || len(resp.Commits) == 0 {
		return nil, false, err
	}
	return messagesFromWire(resp.Messages), !resp.Commits[0].Partial, nil
}

func (c *Client) listWrites(ctx context.Context, req *pb.ListWritesRequest) (*pb.ListWritesResponse, error) {
	admin, address, err := c.Admin(ctx)
	if err != nil {
		return nil, err
	}
	ctx, cancel := context.WithTimeout(ctx, notableTimeout)
	defer cancel()
	resp, err := admin.ListWrites(ctx, req)
	if err != nil {
		return nil, fromGRPC(address, err)
	}
	return resp, nil
}

func appendGaps(gaps []LSNRange, wire []*pb.LSNRange) []LSNRange {
	for _, g := range wire {
		gaps = append(gaps, LSNRange{pg.LSN(g.After), pg.LSN(g.At)})
	}
	return gaps
}
