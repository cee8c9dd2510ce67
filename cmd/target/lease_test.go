package target

import (
	"fmt"
	"io"
	"testing"
	"time"

	"everpage/cmd/rows/change/rowout"
	"everpage/deploy/test/nodetest"
	"everpage/deploy/test/pgtest"
	"everpage/pageapi"
	pb "everpage/pageapi/pagepb/everpage/v1"
)

func must(t *testing.T, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}

// recordOneCommit returns a node and its client. Its primary has created a table since the base backup.
func recordOneCommit(t *testing.T, settings map[string]string) (*nodetest.Node, *pageapi.Client) {
	s := pgtest.New(t, pgtest.Config{Major: 15, Settings: settings})
	binary, err := nodetest.Build(t.Context(), t.TempDir())
	must(t, err)
	n := nodetest.New(t, nodetest.Config{Binary: binary, Data: t.TempDir()})
	n.Must(t, "attach", s.URI("postgres"), "--wait", "--quiet")
	s.MustSQL(t, "postgres", "create table t ()")
	c, err := n.Client()
	must(t, err)
	t.Cleanup(func() { c.Close() })
	return n, c
}

func TestSpanIsReportedOnlyIfItsLeaseLasted(t *testing.T) {
	ctx := t.Context()
	n, c := recordOneCommit(t, nil)
	leases := func() []*pb.LeaseStatus {
		admin, _, err := c.Admin(ctx)
		must(t, err)
		status, err := admin.Status(ctx, &pb.StatusRequest{})
		must(t, err)
		return status.Leases
	}
	for lose, want := range map[bool]pageapi.Code{false: pageapi.OK, true: pageapi.OutOfWindow} {
		r, reported := Resolver{Client: c, Timeout: time.Minute, Messages: io.Discard}, false
		err := r.WithSpan(ctx, SpanSpec{}, func(span rowout.Span) error {
			held := leases()
			if len(held) != 1 || held[0].Lsn != uint64(span.From) {
				return fmt.Errorf("leases of the span %s: %v", span, held)
			}
			if lose {
				n.Must(t, "retention", "end-lease", fmt.Sprint(held[0].Lease))
			}
			return nil
		}, func() error { reported = true; return nil })
		if left := leases(); pageapi.CodeOf(err) != want || reported == lose || len(left) > 0 {
			t.Errorf("lease lost: %t: error %v, reported: %t, leases left: %v", lose, err, reported, left)
		}
	}
}
