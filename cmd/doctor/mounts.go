package doctor

import (
	"fmt"
	"slices"
	"strings"
	"time"

	pb "everpage/pageapi/pagepb/everpage/v1"
	"everpage/wal/pg"
)

const (
	maxMountSilence = 10 * time.Minute // a mount reports at least once a minute
	maxUnstored     = time.Minute
)

func hasMounts(r *Report) bool {
	return slices.ContainsFunc(r.Status.GetLeases(), func(l *pb.LeaseStatus) bool { return l.Mount != nil })
}

// mount is the lease of a mount, with what its findings have in common.
type mount struct {
	*pb.MountStatus
	lease           *pb.LeaseStatus
	name            string
	isClone         bool
	remount, giveUp string // commands
	deployment      *Report
}

func newMount(l *pb.LeaseStatus, r *Report) mount {
	m := mount{MountStatus: l.Mount, lease: l, deployment: r, isClone: strings.HasPrefix(l.Holder, "clone ")}
	m.name = fmt.Sprintf("the mounted %s %s", m.Report.GetRole(), l.Holder)
	m.remount = "everpage restore DIR --remount"
	m.giveUp = "everpage restore DIR --unmount --force"
	if m.isClone {
		m.remount = "everpage clone start NAME"
		m.giveUp = "everpage clone rm NAME"
	}
	return m
}

func mountsOf(r *Report) (list []mount) {
	for _, l := range r.Status.GetLeases() {
		if l.Mount != nil {
			list = append(list, newMount(l, r))
		}
	}
	return list
}

func mounts(r *Report) (list []Fault) {
	for _, m := range mountsOf(r) {
		list = append(list, m.faults()...)
	}
	return append(list, asynchronousFaults(r)...)
}

func (m mount) faults() (list []Fault) {
	if m.Superseded {
		return []Fault{m.supersededFault()}
	}
	l, name, role := m.lease, m.name, m.Report.GetRole()
	if m.Report.GetMismatch() != "" {
		list = append(list, m.mismatchFault())
	}
	explainsStranding := role != "branch" && m.Report.GetUsage().GetBehind() == "history"
	if problem := m.Report.GetProblem(); problem != "" && !explainsStranding {
		list = append(list, Fault{Fault: name + " reports a failure", Cause: problem, Cure: "correct that on its machine"})
	}
	if role == "branch" { // the SQL endpoint makes a new one at the next start, and the lease expires
		return list
	}
	if m.Unstored != "" && m.UnstoredSeconds >= maxUnstored.Seconds() {
		list = append(list, Fault{
			Fault: name + " would not survive the loss of all nodes", warning: role != "primary",
			Cause: fmt.Sprintf("after %s, the object store still lacks %s", seconds(m.UnstoredSeconds), m.Unstored),
			Cure:  "correct any fault of the object store, then run: everpage backup now",
		})
	}
	if m.SilentSeconds >= maxMountSilence.Seconds() {
		list = append(list, Fault{
			Fault: fmt.Sprintf("%s has not reported for %s", name, seconds(m.SilentSeconds)), warning: true,
			Cause: "it is not mounted, or cannot reach the nodes. Its pages are retained",
			Cure:  fmt.Sprintf("on its machine: %s; or, if it is permanently gone: everpage retention end-lease %d --force", m.remount, l.Lease),
		})
	}
	switch {
	case m.isStranded():
		list = append(list, m.strandedFault())
	case m.History == "released":
		list = append(list, Fault{
			Fault: name + " no longer holds the history that it needs to stay within its size", warning: true,
			Cause: fmt.Sprintf("it has stayed at %s for 24 hours in which WAL arrived. Only its pages at that LSN are retained for it", pg.LSN(l.Lsn)),
			Cure:  "start its server, or resume its replay, before the horizon passes that LSN",
		})
	default:
		list = append(list, m.sizeFaults()...)
	}
	if role == "primary" && !m.Report.KeepsLimit {
		list = append(list, Fault{
			Fault: name + " depends on the nodes", warning: true,
			Cause: MountProgress(m.Report) + ". While the nodes are away, reads of the other pages wait",
			Cure:  "keep the nodes running until the mount has all pages; to see its progress: everpage status",
		})
	}
	return list
}

// MountProgress says how much of its database a mount has.
func MountProgress(r *pb.MountReport) string {
	remote := uint64(max(0, r.GetRemoteBytes()))
	total := max(remote, uint64(max(0, r.GetTotalBytes())))
	switch {
	case r.GetLimitBytes() > 0:
		return fmt.Sprintf("it uses %s of %s, and %s are only on the nodes", size(uint64(max(0, r.UsedBytes))), size(uint64(r.LimitBytes)), size(remote))
	case total == 0:
		return "it has not reported its progress yet"
	}
	return fmt.Sprintf("it has fetched %s of %s (%d%%)", size(total-remote), size(total), (total-remote)*100/total)
}
