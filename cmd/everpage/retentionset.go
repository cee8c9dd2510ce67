package main

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/spf13/cobra"

	"everpage/cmd/values"
	"everpage/pageapi"
	pb "everpage/pageapi/pagepb/everpage/v1"
	"everpage/wal/pg"
)

func newRetentionSet(g *globals) *cobra.Command {
	var yes bool
	c := &cobra.Command{
		Use:   "set DURATION|BYTES|forever",
		Short: "Set how much history is kept, by time or by WAL size",
		Long: `Keep history for a period of time, for an amount of WAL, or forever (the default of a new cluster).
Older history is deleted from the nodes and the object store, and reading it fails with exit code 4.

History is kept longer while a restore, a standby clone or a branch needs it, or until it has been
uploaded to the object store. Other clones retain only the page versions at their own LSN.

A month is 30 days and a year is 365 days. 1m is one minute. 1M is ambiguous and is rejected: write
1min, '1 month' or 1MB.

If the new policy deletes history, the command first prints the affected period. When its input and
output are both terminals, it also asks for confirmation, unless --yes is specified. A change takes
effect immediately. History that was about to be deleted is kept if the new policy covers it.

The policy applies to all branches of the history of the attached primary, or of the one attached
last. Older histories are kept in full until "everpage history drop" deletes them.`,
		Example: `  everpage retention set 7d
  everpage retention set '1 month' --yes
  everpage retention set 100GB
  everpage retention set forever`,
		Args: cobra.ExactArgs(1),
		RunE: func(cmd *cobra.Command, args []string) error {
			req, err := parseRetention(args[0])
			if err != nil {
				return usageError{err}
			}
			loss, err := announceLoss(cmd, g, req, !yes && interactive(cmd))
			if err != nil {
				return err
			}
			return g.withBackup(cmd.Context(), func(ctx context.Context, service pb.BackupServiceClient) error {
				resp, err := service.SetRetention(ctx, req)
				if err != nil {
					return err
				}
				v := struct {
					Seconds uint64       `json:"seconds"`
					Bytes   uint64       `json:"wal_bytes"`
					Oldest  pg.LSN       `json:"oldest_lsn"`
					Deletes *historyLoss `json:"deletes,omitempty"`
				}{req.Seconds, req.WalBytes, pg.LSN(resp.HorizonLsn), loss}
				return g.print(cmd.OutOrStdout(), v, func(w io.Writer) error {
					text := "retention is " + retentionText(req.Seconds, req.WalBytes)
					if v.Oldest != 0 {
						text += "; the history of main will start at " + v.Oldest.String()
					}
					_, err := fmt.Fprintln(w, text)
					return err
				})
			})
		},
	}
	c.Flags().BoolVar(&yes, "yes", false, "do not ask for confirmation before history is deleted")
	return c
}

// announceLoss names the history that a shorter retention deletes, and fails if it is to ask and the answer is no.
func announceLoss(cmd *cobra.Command, g *globals, req *pb.SetRetentionRequest, ask bool) (*historyLoss, error) {
	var current *pb.RetentionResponse
	err := g.withBackup(cmd.Context(), func(ctx context.Context, service pb.BackupServiceClient) (err error) {
		current, err = service.Retention(ctx, &pb.RetentionRequest{})
		return err
	})
	if err != nil || keepsAsMuch(req, current) {
		return nil, err
	}
	var loss *historyLoss
	err = g.withClient(cmd.Context(), func(ctx context.Context, c *pageapi.Client) (err error) {
		loss, err = lossBy(ctx, c, req)
		return err
	})
	var notice string
	switch {
	case err != nil: // a cluster in trouble may need a shorter retention most
		notice = fmt.Sprintf("All history but the last %s will be deleted. The affected period could not be determined: %v", retentionInWords(req), err)
	case loss == nil:
		return nil, nil
	default:
		notice = loss.describe(req)
	}
	if !ask {
		fmt.Fprintln(cmd.ErrOrStderr(), notice)
		return loss, nil
	}
	fmt.Fprintln(cmd.OutOrStdout(), notice)
	if err := confirmOrCancel(cmd, "Delete it? This cannot be undone."); err != nil {
		return nil, fmt.Errorf("retention is unchanged: %w", err)
	}
	return loss, nil
}

// keepsAsMuch reports whether a new retention is certainly not shorter than the current one.
func keepsAsMuch(req *pb.SetRetentionRequest, current *pb.RetentionResponse) bool {
	forever := req.Seconds == 0 && req.WalBytes == 0
	return forever || current.Seconds != 0 && req.Seconds >= current.Seconds || current.WalBytes != 0 && req.WalBytes >= current.WalBytes
}

func retentionInWords(req *pb.SetRetentionRequest) string {
	if req.Seconds != 0 {
		return values.SpanInWords(time.Duration(req.Seconds) * time.Second)
	}
	return retentionText(0, req.WalBytes)
}

// confirmOrCancel asks a question. Ctrl-C ends the wait for the answer.
func confirmOrCancel(cmd *cobra.Command, question string) error {
	answered := make(chan error, 1)
	go func() { answered <- confirm(cmd.InOrStdin(), cmd.OutOrStdout(), question) }()
	select {
	case err := <-answered:
		return err
	case <-cmd.Context().Done():
		return cmd.Context().Err()
	}
}

// parseRetention reads 7d, '1 month', 100GB or forever. A plain number and the unit M could be a time or a size, and
// are refused.
func parseRetention(text string) (*pb.SetRetentionRequest, error) {
	text = strings.TrimSpace(text)
	if strings.EqualFold(text, "forever") {
		return &pb.SetRetentionRequest{}, nil
	}
	switch d, err := values.ParseSpan(text); {
	case err == nil && d < time.Second:
		return nil, fmt.Errorf("invalid retention %q: it must be at least a second", text)
	case err == nil:
		return &pb.SetRetentionRequest{Seconds: uint64((d + time.Second - 1) / time.Second)}, nil
	case errors.Is(err, values.ErrAmbiguousUnit):
		return nil, fmt.Errorf("invalid retention %q: %w", text, err)
	}
	const forms = "use a duration of up to 100 years such as 7d or '1 month', an amount of WAL such as 100GB, or forever"
	if _, err := strconv.ParseInt(text, 0, 64); err == nil || strings.Trim(text, "0123456789") == "" {
		return nil, fmt.Errorf("invalid retention %q: it has no unit; %s", text, forms)
	}
	n, err := pg.ParseSize(strings.TrimSuffix(text, " of WAL"))
	if err != nil || n == 0 || strings.HasSuffix(text, "m") { // minutes that are out of range are not megabytes
		return nil, fmt.Errorf("invalid retention %q: %s", text, forms)
	}
	return &pb.SetRetentionRequest{WalBytes: uint64(n)}, nil
}

// historyLoss is the span of time that a retention deletes.
type historyLoss struct {
	From  jsonTime `json:"from"`
	Until jsonTime `json:"until"`
	// idle tells that the span reaches beyond the newest commit. Nodes count from that commit, so they delete the end
	// of the span only after the next one.
	idle bool
}

func (l *historyLoss) describe(req *pb.SetRetentionRequest) string {
	from, until := pg.Timestamp(l.From), pg.Timestamp(l.Until)
	text := fmt.Sprintf("With a retention of %s, the history from %s to %s (%s) will be deleted",
		retentionInWords(req), values.Time(from), values.Time(until), values.SpanInWords(until.Time().Sub(from.Time())))
	if l.idle {
		text += ", at the latest when the primary commits again"
	}
	return text + "."
}

// lossBy finds the history that a new retention deletes, or nil if it keeps every commit. It ignores leases, which
// only postpone the deletion.
func lossBy(ctx context.Context, c *pageapi.Client, req *pb.SetRetentionRequest) (*historyLoss, error) {
	admin, address, err := c.Admin(ctx)
	if err != nil {
		return nil, err
	}
	info, err := admin.Info(ctx, &pb.InfoRequest{})
	if err != nil {
		return nil, pageapi.CallError(address, err)
	}
	i := slices.IndexFunc(info.Branches, func(b *pb.BranchInfo) bool { return b.Alias == "main" })
	if i < 0 {
		return nil, nil
	}
	main := info.Branches[i]
	var loss *historyLoss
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
		if from := jsonTime(*b.OldestTimeUs); jsonTime(until) >= from {
			loss = cmp.Or(loss, &historyLoss{From: from})
			loss.From, loss.Until = min(loss.From, from), max(loss.Until, jsonTime(until))
		}
	}
	if loss != nil && main.NewestTimeUs != nil {
		loss.idle = loss.Until > jsonTime(*main.NewestTimeUs)
	}
	return loss, nil
}

// cutByBytes is the time of the last commit on a branch that a retention by size deletes, or 0 if there is none.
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

// rootOf is the number of the first branch of a branch's history.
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
