package retain

import (
	"cmp"
	"context"
	"fmt"
	"slices"
	"strings"
	"time"

	"everpage/cluster/command"
	"everpage/cmd/internal/sources"
	"everpage/cmd/internal/values"
	"everpage/pageapi"
	pb "everpage/pageapi/pagepb/everpage/v1"
	"everpage/wal/pg"
)

// Deletion is what a change of the policy deletes.
type Deletion struct {
	History *Loss    `json:"deletes,omitempty"`
	Points  []string `json:"deletes_points,omitempty"`
	WAL     bool     `json:"deletes_wal,omitempty"`
	Notices []string `json:"-"` // the same in sentences; none if nothing is deleted
}

// deletionBy finds out what a request deletes.
func deletionBy(ctx context.Context, c *pageapi.Client, req *pb.SetRetentionRequest, current *pb.RetentionResponse) (d Deletion) {
	if !req.KeepWindow && !keepsAsMuch(req, current) {
		var err error
		if d.History, err = lossBy(ctx, c, req); err != nil { // a cluster in trouble may need a shorter retention most
			d.Notices = append(d.Notices, fmt.Sprintf("All history but the last %s will be deleted. The affected period could not be determined: %v", windowInWords(req), err))
		} else if d.History != nil {
			d.Notices = append(d.Notices, d.History.describe(req))
		}
	}
	d.addSurplus(current.Points, command.Daily, req.Daily)
	d.addSurplus(current.Points, command.Monthly, req.Monthly)
	if d.WAL = req.KeepWalSeconds != nil && *req.KeepWalSeconds < current.Keep.GetWalSeconds(); d.WAL {
		which := "that layers have replaced"
		if *req.KeepWalSeconds != 0 {
			which = "older than " + secondsInWords(*req.KeepWalSeconds)
		}
		d.Notices = append(d.Notices, fmt.Sprintf("WAL %s will be deleted from the object store.", which))
	}
	return d
}

// addSurplus adds the oldest points of a kind, if a new count leaves no room for them.
func (d *Deletion) addSurplus(points []*pb.KeptPoint, kind command.PointKind, count *uint32) {
	var names []string
	for _, p := range points {
		if p.Kind == string(kind) {
			names = append(names, p.Name)
		}
	}
	if count == nil || uint64(*count) >= uint64(len(names)) {
		return
	}
	slices.Sort(names)
	names = names[:len(names)-int(*count)]
	d.Points = append(d.Points, names...)
	which := "The kept point " + names[0]
	if len(names) > 1 {
		which = fmt.Sprintf("The %d kept points from %s to %s", len(names), names[0], names[len(names)-1])
	}
	d.Notices = append(d.Notices, which+" will be deleted.")
}

// Notice is all notices, a line for each.
func (d Deletion) Notice() string { return strings.Join(d.Notices, "\n") }

// keepsAsMuch reports whether a new retention is certainly not shorter than the current one.
func keepsAsMuch(req *pb.SetRetentionRequest, current *pb.RetentionResponse) bool {
	forever := req.Seconds == 0 && req.WalBytes == 0
	return forever || current.Seconds != 0 && req.Seconds >= current.Seconds || current.WalBytes != 0 && req.WalBytes >= current.WalBytes
}

func windowInWords(req *pb.SetRetentionRequest) string {
	if req.Seconds != 0 {
		return values.SpanInWords(time.Duration(req.Seconds) * time.Second)
	}
	return WindowText(0, req.WalBytes)
}

// Loss is the span of time that a retention deletes.
type Loss struct {
	From  Time `json:"from"`
	Until Time `json:"until"`
	// idle tells that the span reaches beyond the newest commit. Nodes count from that commit, so they delete the end
	// of the span only after the next one.
	idle bool
}

func (l *Loss) describe(req *pb.SetRetentionRequest) string {
	from, until := pg.Timestamp(l.From), pg.Timestamp(l.Until)
	text := fmt.Sprintf("With a retention of %s, the history from %s to %s (%s) will be deleted",
		windowInWords(req), values.Time(from), values.Time(until), values.SpanInWords(until.Time().Sub(from.Time())))
	if l.idle {
		text += ", at the latest when the primary commits again"
	}
	return text + "."
}

// lossBy finds the history that a new retention deletes, or nil if it keeps every commit. It ignores leases, which
// only postpone the deletion.
func lossBy(ctx context.Context, c *pageapi.Client, req *pb.SetRetentionRequest) (*Loss, error) {
	info, err := sources.Info(ctx, c)
	if err != nil {
		return nil, err
	}
	i := slices.IndexFunc(info.Branches, func(b *pb.BranchInfo) bool { return b.Alias == "main" })
	if i < 0 {
		return nil, nil
	}
	main := info.Branches[i]
	var loss *Loss
	for _, b := range info.Branches {
		if b.OldestTimeUs == nil || b.NewestTimeUs == nil || rootOf(info.Branches, b) != rootOf(info.Branches, main) {
			continue
		}
		until := pg.TimestampOf(time.Now().Add(-time.Duration(req.Seconds) * time.Second))
		if req.Seconds == 0 {
			if until, err = cutByBytes(ctx, c, b, max(b.NewestLsn, main.NewestLsn), req.WalBytes); err != nil {
				return nil, err
			}
		}
		if from := Time(*b.OldestTimeUs); Time(until) >= from {
			loss = cmp.Or(loss, &Loss{From: from})
			loss.From, loss.Until = min(loss.From, from), max(loss.Until, Time(until))
		}
	}
	if loss != nil && main.NewestTimeUs != nil {
		loss.idle = loss.Until > Time(*main.NewestTimeUs)
	}
	return loss, nil
}

// cutByBytes is the time of the last commit on a lineage that a retention by size deletes, or 0 if there is none.
func cutByBytes(ctx context.Context, c *pageapi.Client, b *pb.BranchInfo, end, keep uint64) (pg.Timestamp, error) {
	if end <= keep || end-keep <= b.OldestLsn {
		return 0, nil
	}
	r, err := c.Resolve(ctx, pageapi.Target{Branch: b.Number, LSN: pg.LSN(min(end-keep, b.NewestLsn))})
	if pageapi.CodeOf(err) == pageapi.OutOfWindow { // the present retention has just deleted it
		return 0, nil
	}
	if err != nil || len(r.Around) == 0 || r.Around[0].End > r.LSN {
		return 0, err
	}
	return r.Around[0].Time, nil
}

// rootOf is the number of the first lineage of a lineage's history.
func rootOf(branches []*pb.BranchInfo, b *pb.BranchInfo) uint32 {
	for b.Parent != 0 {
		i := slices.IndexFunc(branches, func(x *pb.BranchInfo) bool { return x.Number == b.Parent })
		if i < 0 {
			return b.Parent
		}
		b = branches[i]
	}
	return b.Number
}
