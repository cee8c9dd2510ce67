package retain

import (
	"slices"
	"testing"
	"time"

	pb "everpage/pageapi/pagepb/everpage/v1"
	"everpage/wal/pg"
)

func TestProjection(t *testing.T) {
	now := time.Date(2026, 3, 30, 0, 0, 0, 0, time.UTC)
	point := func(kind string, age int, bytes uint64, share float64) *pb.KeptPoint {
		return &pb.KeptPoint{Kind: kind, TimeUs: int64(pg.TimestampOf(now.AddDate(0, 0, -age))), Bytes: bytes, MeasuredShare: share}
	}
	for name, c := range map[string]struct {
		r    *pb.RetentionResponse
		idle bool
		want []Part // besides the pages and the total
	}{
		"forever":  {r: &pb.RetentionResponse{Keep: &pb.KeepPolicy{Daily: 30}}, want: []Part{{"history", 500, 8000}, {"WAL", 40, 40}}},
		"a week":   {r: &pb.RetentionResponse{Seconds: 7 * daySeconds, Keep: &pb.KeepPolicy{WalSeconds: 3 * daySeconds}}, want: []Part{{"history", 500, 1750}, {"WAL", 40, 1500}}},
		"by bytes": {r: &pb.RetentionResponse{WalBytes: 4000}, want: []Part{{"history", 500, 1000}, {"WAL", 40, 40}}},
		"no point measured": {
			r:    &pb.RetentionResponse{Seconds: 7 * daySeconds, Keep: &pb.KeepPolicy{Daily: 10}},
			want: []Part{{"history", 500, 1750}, {"WAL", 40, 40}, {"daily points", 0, 3 * 250}},
		},
		"measured points": {
			r: &pb.RetentionResponse{Seconds: 7 * daySeconds, Keep: &pb.KeepPolicy{Daily: 10, Monthly: 1}, Points: []*pb.KeptPoint{
				point("named", 900, 0, 0), point("daily", 9, 30, 1), point("daily", 8, 0, 0.5), point("daily", 1, 0, 0),
			}},
			want: []Part{{"history", 500, 1750}, {"WAL", 40, 40}, {"daily points", 30, 3 * 20}, {"monthly points", 0, 20 * 20}, {"named points", 0, 5000}},
		},
		"idle": {
			r:    &pb.RetentionResponse{Seconds: daySeconds, Keep: &pb.KeepPolicy{Daily: 10, WalSeconds: 1}, Points: []*pb.KeptPoint{point("daily", 9, 30, 1)}},
			idle: true, want: []Part{{"history", 500, 500}, {"WAL", 40, 40}, {"daily points", 30, 30}},
		},
	} {
		c.r.Costs = &pb.Costs{ObjectStore: true, PagesBytes: 5000, HistoryBytes: 500, WalBytes: 40, HistoryRatio: 0.25, WalRatio: 0.5, RecentWalBytes: 2000, RecentSeconds: 2 * daySeconds}
		if c.idle {
			c.r.Costs.RecentWalBytes = 0
		}
		parts := costsOf(c.r, now).Parts
		if got := parts[1 : len(parts)-1]; !slices.Equal(got, c.want) {
			t.Errorf("%s: got %v, want %v", name, got, c.want)
		}
	}
}
