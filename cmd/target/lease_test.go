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

func TestSpanIsReportedOnlyIfItsLeaseLasted(t *testing.T) {
	ctx := t.Context()
	must := func(err error) {
		t.Helper()
		if err != nil {
			t.Fatal(err)
		}
	}
	s := pgtest.New(t, pgtest.Config{Major: 15})
	binary, err := nodetest.Build(ctx, t.TempDir())
	must(err)
	n := nodetest.New(t, nodetest.Config{Binary: binary, Data: t.TempDir()})
	n.Must(t, "attach", s.URI("postgres"), "--wait", "--quiet")
	s.MustSQL(t, "postgres", "create table t ()")
	c, err := n.Client()
	must(err)
	defer c.Close()
	leases := func() []*pb.LeaseStatus {
		admin, _, err := c.Admin(ctx)
		must(err)
		status, err := admin.Status(ctx, &pb.StatusRequest{})
		must(err)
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
