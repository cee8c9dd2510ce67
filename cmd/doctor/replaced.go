package doctor

import (
	"strings"

	pb "everpage/pageapi/pagepb/everpage/v1"
)

// This file has the advice for a lost primary. Its place may have been taken by an empty server, as a container's
// entrypoint creates one on a new volume. The restore must then come before any attach, which would make that server's
// history the current one.

// restoreAdvice says how to get a lost primary back.
func restoreAdvice(r *Report) string {
	if isManaged(r) {
		return `start "everpage primary" on any machine, or read its log if it is running`
	}
	limit := sameLimit(r)
	advice := "restore it (under Docker Compose: docker compose stop db && docker compose run --rm restore): " +
		`stop its server as "The primary is lost" (docs/reference/restores.md) describes, then run, with a DIR that is new or empty: ` +
		"everpage restore DIR --in-place --mount --take-over" + limit
	if limit != "" { // the disk may be too small for a full copy
		return advice
	}
	return advice + "; or, to copy into the stopped server's directory and keep its files aside: everpage restore DIR --in-place --replace"
}

// hasLostContact reports whether the source has a history of a primary, and no longer streams from it.
func hasLostContact(r *Report) bool {
	f := r.Status.GetFollow()
	return followed(r) == "primary" && f.GetConsistentLsn() != 0 && f.GetState() != "streaming"
}

// isReplaced reports whether the server admits the node, and has turned out to be another database cluster.
func isReplaced(r *Report) bool {
	f := r.Status.GetFollow()
	return hasLostContact(r) && f.GetReason() == pb.Reason_REASON_OTHER_SYSTEM
}

func replaced(r *Report) Fault {
	cause, _, _ := strings.Cut(r.Status.GetFollow().GetMessage(), "\n") // the node's own advice follows
	return Fault{
		outage: outage{of: thePrimary},

		Fault: "another server has taken the primary's place",
		Cause: cause,
		Cure: "if the primary's files were lost, " + restoreAdvice(r) +
			"; if this server is the correct one, start a new history, which keeps the present one: everpage attach CONNINFO",
	}
}

// unlessReplaced puts the restore before the cure for a server that refuses the node. An empty server does that too,
// because it lacks the role and its line in pg_hba.conf, and the node cannot tell it from the primary.
func unlessReplaced(r *Report, cure string) string {
	if !hasLostContact(r) {
		return cure
	}
	return "if the primary is lost, and an empty server has taken its place, " + restoreAdvice(r) + "; otherwise, " + cure
}
