package doctor

import (
	"fmt"
	"slices"
	"time"

	pb "everpage/pageapi/pagepb/everpage/v1"
)

func hasMasking(r *Report) bool {
	return slices.ContainsFunc(r.Branches, func(b *pb.Branch) bool { return b.Masked || b.Outdated || b.RefreshFailure != "" })
}

func masking(r *Report) []Fault { return MaskingWarnings(r.Branches) }

// MaskingWarnings reports what is wrong with masked branches.
func MaskingWarnings(branches []*pb.Branch) []Fault {
	return slices.Concat(failedRefreshes(branches), withheldBranches(branches), olderData(branches))
}

// failedRefreshes reports the branches that have kept their old data, or were closed by a reset in place. It does not repeat
// a script's error, which may quote a row.
func failedRefreshes(branches []*pb.Branch) (list []Fault) {
	for _, b := range branches {
		cure := fmt.Sprintf(`run "everpage branch reset %s latest", which shows any error in full, and discards the branch's changes if it succeeds`, b.Name)
		cure += "; add --init FILE if the failed refresh was to replace the script, or the old one runs"
		switch {
		case b.RefreshFailure != "":
			at := time.UnixMicro(b.RefreshFailedUs).UTC().Format(time.DateTime + " MST")
			list = append(list, Fault{Fault: fmt.Sprintf("the refresh of branch %q failed at %s", b.Name, at), Cause: b.RefreshFailure, Cure: cure})
		case b.State == "failed" && b.Masked && b.HasInit && !b.Restricted:
			list = append(list, Fault{Fault: fmt.Sprintf("branch %q is closed", b.Name), Cause: "its script has failed", Cure: cure})
		}
	}
	return list
}

// withheldBranches reports the branches that developers cannot use yet. It leaves out those whose parent comes first.
func withheldBranches(branches []*pb.Branch) (list []Fault) {
	withheld := map[string]bool{}
	for _, b := range branches {
		withheld[b.Name] = b.Withheld
	}
	for _, b := range branches {
		if !b.Withheld || withheld[b.Parent] {
			continue
		}
		list = append(list, Fault{
			Fault: fmt.Sprintf("developers cannot create branches of branch %q", b.Name),
			Cause: "it has tables or columns that were added after the masking script was accepted",
			Cure:  fmt.Sprintf(`run "everpage branch reset %s latest", which names those that still need to be accepted`, b.Name),
		})
	}
	return list
}

// olderData reports the branches that may hold values which masking should have removed. It leaves out those whose parent
// must be reset first.
func olderData(branches []*pb.Branch) (list []Fault) {
	causes := map[string]string{}
	for _, b := range branches {
		switch {
		case b.Outdated:
			causes[b.Name] = "its data predates the current masking script"
		case b.Masking == pb.Masking_MASKING_PRIVILEGES:
			causes[b.Name] = "it was masked before all nodes and SQL endpoints were upgraded from 0.3, so only privileges protect them"
		}
	}
	for _, b := range branches {
		if causes[b.Name] == "" || causes[b.Parent] != "" {
			continue
		}
		list = append(list, Fault{
			Fault:   fmt.Sprintf("branch %q may still hold unmasked values", b.Name),
			Cause:   causes[b.Name],
			Cure:    fmt.Sprintf(`run "everpage branch reset %s latest", which discards its changes; then reset its children`, b.Name),
			warning: true,
		})
	}
	return list
}
