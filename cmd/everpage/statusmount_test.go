package main

import (
	"testing"

	pb "everpage/pageapi/pagepb/everpage/v1"
)

func TestLocalShareOfMount(t *testing.T) {
	for name, c := range map[string]struct {
		report *pb.MountReport
		want   float64
	}{
		"fetching its pages":        {&pb.MountReport{TotalBytes: 100, RemoteBytes: 75}, 0.25},
		"grown beyond its creation": {&pb.MountReport{TotalBytes: 300, RemoteBytes: 300, Usage: &pb.MountUsage{PageBytes: 100, CacheBytes: 100}}, 0.5},
		"everything in the cache":   {&pb.MountReport{RemoteBytes: 10, Usage: &pb.MountUsage{PageBytes: 10, CacheBytes: 50}}, 1},
	} {
		if got := localShare(c.report); got == nil || *got != c.want {
			t.Errorf("%s: got %v, want %g", name, got, c.want)
		}
	}
	if got := localShare(&pb.MountReport{}); got != nil {
		t.Errorf("a mount that has not reported its size has the share %g", *got)
	}
}
