package doctor

import (
	"fmt"
	"slices"
	"time"

	pb "everpage/pageapi/pagepb/everpage/v1"
	"everpage/wal/pg"
)

// This file covers a history that comes from a standby or an import. Nodes report a standby without WAL as a duty.

const maxArchiveSilence = 15 * time.Minute

// followed names the server that has the nodes' slots.
func followed(r *Report) string {
	if r.Status.GetFollow().GetStandby() != nil {
		return "standby"
	}
	return "primary"
}

// importFaults replaces the checks of a primary for an imported history.
func importFaults(r *Report) []Fault {
	switch f := r.Status.GetFollow(); f.State {
	case "detached":
		return []Fault{{
			Fault: "the history was imported, and new commits are not being recorded", warning: true,
			Cause: "its last commit: " + LastCommit(f, r.Ended),
			Cure:  `to extend it, repeat the command that imported it, or run: everpage attach CONNINFO --wait`,
		}}
	case "waiting", "stopped":
		return []Fault{{
			Fault: "no WAL is being received from the import", Cause: f.Message,
			warning: slices.ContainsFunc(r.Status.Nodes, func(n *pb.NodeStatus) bool { return n.FollowState == "importing" }),
			Cure:    `if the import is no longer running, repeat its command; or keep the history as it is: everpage detach`,
		}}
	}
	return nil
}

// LastCommit gives the time and age of the last commit in a history that does not come from a primary.
func LastCommit(f *pb.FollowStatus, now time.Time) string {
	if f.LastCommitUs == 0 {
		return "none since the base backup"
	}
	at := time.UnixMicro(f.LastCommitUs)
	return fmt.Sprintf("%s (%s ago)", at.Format("2006-01-02 15:04:05 -07:00"), seconds(max(0, now.Sub(at).Seconds())))
}

// StandbySupply says how a standby gets its WAL, and how far it is behind.
func StandbySupply(s *pb.StandbyStatus) string {
	if s.ReceivedLsn == 0 {
		return s.WalSource
	}
	text := fmt.Sprintf("%s; received up to %s", s.WalSource, pg.LSN(s.ReceivedLsn))
	if s.UpstreamLsn > s.ReceivedLsn {
		text += fmt.Sprintf(" (%s behind its upstream server)", size(s.UpstreamLsn-s.ReceivedLsn))
	}
	return text + "; silent for " + seconds(s.SilentSeconds)
}

func standbyLag(r *Report) []Fault {
	switch s := r.Status.GetFollow().GetStandby(); {
	case s.GetUpstreamLsn() > s.GetReceivedLsn()+maxLag:
		return []Fault{{
			Fault: "the standby is " + size(s.UpstreamLsn-s.ReceivedLsn) + " of WAL behind its upstream server",
			Cause: "its network or disk is too slow for this load, or it was down",
			Cure:  "check whether it catches up: everpage status --watch",
		}}
	case s.GetWalSource() == "archive" && s.SilentSeconds > maxArchiveSilence.Seconds():
		return []Fault{{
			Fault: "no WAL has come from the archive for " + seconds(s.SilentSeconds), warning: true,
			Cause: "the primary has not completed a WAL segment, or archiving or restoring fails",
			Cure:  "on the primary, check pg_stat_archiver and set archive_timeout; then check the restore command",
		}}
	}
	return nil
}

func standbyUnchecked(s *pb.StandbyStatus) []string {
	switch {
	case s == nil:
	case s.WalSource == "archive":
		return []string{"WAL comes from an archive, so the primary's position is unknown"}
	case s.WalSource == "none":
		return []string{"the standby is not receiving WAL, so the primary's position is unknown"}
	case s.WalSource != "stream":
		return []string{"the standby's own lag is unknown: it has not answered over SQL, or its wal_receiver_timeout is 0"}
	case s.UpstreamLsn == 0:
		return []string{"the standby's own lag is unknown: on the primary, GRANT pg_read_all_stats to the attached role"}
	}
	return nil
}
