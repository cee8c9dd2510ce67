package doctor

import (
	"strings"
	"time"

	pb "everpage/pageapi/pagepb/everpage/v1"
)

// notFollowed reports a source whose nodes wait for an administrator to decide which server is the primary.
func notFollowed(f *pb.FollowStatus) Fault {
	pending := f.GetTakeOver()
	if pending == nil {
		cause := strings.ReplaceAll(f.Message, "; "+f.Remedy, "")
		return Fault{Fault: "the nodes follow none of the attached servers", Cause: cause, Cure: "start the primary if it is down; or, " + f.Remedy}
	}
	cause := pending.Holder + " fenced the primary at " + time.UnixMicro(pending.BeganUs).UTC().Format(time.RFC3339) + ", and is not followed yet"
	if f.State == "stopped" {
		cause += ": " + f.Message
	}
	return Fault{Fault: "a take-over is pending, so the nodes acknowledge no commits", Cause: cause, Cure: f.Remedy}
}

func hasLeftBehind(r *Report) bool { return len(r.Status.GetFollow().GetLeftBehind()) > 0 }

func leftBehind(r *Report) (list []Fault) {
	for _, left := range r.Status.GetFollow().GetLeftBehind() {
		list = append(list, Fault{
			Fault:   left.Description,
			Cause:   "a failover or a restore continued from an earlier point; this warning ends seven days after the last of these commits",
			Cure:    "repeat those that are needed: " + left.Remedy,
			warning: true,
		})
	}
	return list
}
