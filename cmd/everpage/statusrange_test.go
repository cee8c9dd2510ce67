package main

import (
	"fmt"
	"strings"
	"testing"

	"everpage/cmd/internal/values"
	pb "everpage/pageapi/pagepb/everpage/v1"
)

func TestStatusOpensWithTheRange(t *testing.T) {
	busy := recoverableOf(&pb.SourceProgress{OldestLsn: 1, NewestLsn: 2, OldestTimeUs: new(int64(5)), NewestTimeUs: new(int64(9))})
	collected := recoverableOf(&pb.SourceProgress{OldestLsn: 1, NewestLsn: 2, NewestTimeUs: new(int64(9))})
	lost := busy
	lost.PagesLost = true
	unreachable := busy
	unreachable.UnreachableShards = 20
	for _, c := range []struct {
		view        recoverableView
		state, want string
	}{
		{busy, "streaming", "from " + values.Time(5) + "] [recoverable to " + values.Time(9)},
		{busy, "waiting", "the node is waiting"},
		{collected, "streaming", "to 0/2  (no commit"},
		{unreachable, "streaming", "[[recorded from"},
		{unreachable, "streaming", "[unreadable 20 shards have no reachable replica"},
		{lost, "streaming", "[[recorded from"},
		{recoverableOf(&pb.SourceProgress{}), "importing", "base backup"},
		{recoverableOf(nil), "streaming", "unknown"},
	} {
		if got := fmt.Sprint(c.view.rows(&pb.FollowStatus{State: c.state}, "")); !strings.Contains(got, c.want) {
			t.Errorf("%s, want %q", got, c.want)
		}
	}
}
