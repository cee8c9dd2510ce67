package main

import (
	"context"

	"everpage/cmd/compute/clone"
	"everpage/cmd/compute/sortorder"
	pb "everpage/pageapi/pagepb/everpage/v1"
)

// sortOrderChecks compares the trial in the answer to an attach with this machine. It is empty without a finding.
func sortOrderChecks(ctx context.Context, resp *pb.AttachResponse) []*pb.Preflight {
	trial := sortorder.Decode(resp.SortOrder)
	summary := clone.Sorter(trial.Major).Compare(ctx, trial).Summary()
	if summary == "" {
		return nil
	}
	return []*pb.Preflight{{Name: "sort order", Level: "warning", Message: summary, Remedy: sortorder.Remedy}}
}
