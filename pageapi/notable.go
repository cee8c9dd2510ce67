package pageapi

import (
	"context"
	"slices"
	"time"

	pb "everpage/pageapi/pagepb/everpage/v1"
	"everpage/wal/pg"
)

// NotableTransaction is a committed transaction that ran DDL or wrote many rows. It includes the subtransactions that
// committed with it.
type NotableTransaction struct {
	XID        pg.TransactionID
	Time       pg.Timestamp
	First      pg.LSN // the start of its first record that wrote a tuple, other than planner statistics
	Start, End pg.LSN // of its commit record
	DDL        bool   // it may have changed definitions
	Partial    bool   // the counts and lists are lower bounds, and First may be too late
	Files      []FileCount
	Database   pg.Oid
	Relations  []pg.Oid // of Database, ascending: those whose definitions it may have changed
	Messages   []Message
}

// UndoPrefix is the prefix of the logical message with which an undo marks its transaction.
const UndoPrefix = "everpage.undo"

// Message is a transactional logical message, as pg_logical_emit_message writes it. Of each transaction, nodes keep up
// to 1 MiB of messages with UndoPrefix, and 2 KiB of each of the first 16 others, in WAL order. A truncated message
// without prefix and content stands for those that were omitted.
type Message struct {
	Prefix    string
	Content   []byte
	Truncated bool
}

func messagesFromWire(wire []*pb.LogicalMessage) (messages []Message) {
	for _, m := range wire {
		messages = append(messages, Message{string(m.Prefix), m.Content, m.Truncated})
	}
	return messages
}

// FileCount counts the tuples written in one file, which may be that of a catalog or a TOAST table. A row that is
// updated twice counts twice. TRUNCATE and DROP write no tuples.
type FileCount struct {
	File                       pg.RelFileLocator
	Inserted, Updated, Deleted int64
}

// LSNRange is the WAL records that end in (After, At].
type LSNRange struct{ After, At pg.LSN }

// Notable is the answer of Client.Notable. Both lists are in WAL order.
type Notable struct {
	Transactions []NotableTransaction
	Gaps         []LSNRange // ranges whose commits may be missing, because an older release ingested them
}

// notableTimeout bounds each call of ListNotable and ListWrites.
const notableTimeout = time.Minute

// Notable lists the transactions that stand out and commit in (after, at.LSN]. It omits those without DDL that wrote
// fewer than minRows tuples; nodes keep no notes of those that wrote fewer than 100. A transaction with a message of
// UndoPrefix is always listed, unless it is in a gap of Writes.
func (c *Client) Notable(ctx context.Context, at Position, after pg.LSN, minRows int64) (*Notable, error) {
	admin, address, err := c.Admin(ctx)
	if err != nil {
		return nil, err
	}
	out := &Notable{}
	req := &pb.ListNotableRequest{Branch: at.Branch, After: uint64(after), At: uint64(at.LSN), MinRows: uint64(max(minRows, 0))}
	for more := true; more; {
		call, cancel := context.WithTimeout(ctx, notableTimeout)
		resp, err := admin.ListNotable(call, req)
		cancel()
		if err != nil {
			return nil, fromGRPC(address, err)
		}
		for _, t := range resp.Transactions {
			out.Transactions = append(out.Transactions, notableFromWire(t))
		}
		out.Gaps = appendGaps(out.Gaps, resp.Gaps)
		req.At, more = resp.Next, resp.Next != 0
	}
	slices.Reverse(out.Transactions)
	slices.Reverse(out.Gaps)
	return out, nil
}

func notableFromWire(w *pb.NotableTransaction) NotableTransaction {
	t := NotableTransaction{
		XID: w.Xid, Time: pg.Timestamp(w.TimeUs), First: pg.LSN(w.FirstLsn), Start: pg.LSN(w.StartLsn), End: pg.LSN(w.EndLsn),
		DDL: w.Ddl, Partial: w.Partial, Database: w.Db, Relations: w.Relations, Messages: messagesFromWire(w.Messages),
	}
	for _, f := range w.Files {
		file := pg.RelFileLocator{Spc: f.Spc, DB: f.Db, Rel: f.Rel}
		t.Files = append(t.Files, FileCount{file, int64(f.Inserted), int64(f.Updated), int64(f.Deleted)})
	}
	return t
}

// StatusOf turns an error with a Code into the gRPC status from which CallError restores it.
func StatusOf(err error) error { return toGRPC(err) }
