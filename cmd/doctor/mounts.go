package doctor

import (
	"fmt"
	"slices"
	"strings"
	"time"

	"everpage/cmd/internal/hint"
	pb "everpage/pageapi/pagepb/everpage/v1"
	"everpage/wal/pg"
	"everpage/wal/stream"
)

const (
	maxMountSilence = 10 * time.Minute // a mount reports at least once a minute
	maxUnstored     = time.Minute
	maxHolder       = 200 // bytes after which the nodes truncate a holder
)

func hasMounts(r *Report) bool {
	return len(mountsOf(r)) > 0 || len(refusedMounts(r)) > 0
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
	m.remount = "everpage restore " + directoryOf(l.Holder) + " --remount"
	m.giveUp = "everpage restore " + directoryOf(l.Holder) + " --unmount --force"
	if m.isClone {
		m.remount = "everpage clone start NAME"
		m.giveUp = "everpage clone rm NAME"
	}
	return m
}

// directoryOf returns the path in a holder "PATH on HOST" for a shell, or "DIR" if it may be ambiguous, truncated or escaped.
func directoryOf(holder string) string {
	parts := strings.Split(holder, " on ")
	altered := len(holder) >= maxHolder || strings.Contains(holder, `\`)
	if altered || len(parts) != 2 || !strings.HasPrefix(holder, "/") || strings.Contains(parts[1], " ") {
		return "DIR"
	}
	return hint.QuoteName(parts[0])
}

// isUnfollowed reports whether the mount is a primary on a later timeline, although the nodes stream from a primary that
// answers. After a promotion they do not: the old primary is gone, or their server was a standby.
func (m mount) isUnfollowed() bool {
	f := m.deployment.Status.GetFollow()
	streams := f.GetState() == "streaming" && f.Message == "" // from another node, it streams even without a primary
	if !streams || f.TakeOver != nil || f.Standby != nil || m.deployment.PrimaryError != "" {
		return false
	}
	return m.Report.GetRole() == "primary" && f.Timeline != 0 && m.Report.Timeline > f.Timeline
}

func (m mount) unfollowedFault() Fault {
	return Fault{
		Fault: m.name + " is not followed, but its pages are still retained", warning: true,
		Cause: fmt.Sprintf("it is on timeline %d, and the nodes stream timeline %d from another primary, as after a take-over that was given back",
			m.Report.Timeline, m.deployment.Status.Follow.Timeline),
		Cure: "unless it is about to replace that primary: " + m.disposal(),
	}
}

// disposal says how to free the pages of a primary that may have commits of its own.
func (m mount) disposal() string {
	return fmt.Sprintf("once you need nothing from it, stop its server and run on its machine: %s; "+
		"or, if that is gone: everpage retention end-lease %d --force", m.giveUp, m.lease.Lease)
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
	var replaced []mount
	for _, m := range mountsOf(r) {
		if IsReplacedMount(m.MountStatus) {
			replaced = append(replaced, m)
		} else {
			list = append(list, m.faults()...)
		}
	}
	return slices.Concat(list, replacedFaults(replaced), refusedMounts(r), tornPageFaults(r), asynchronousFaults(r))
}

// IsReplacedMount reports whether "everpage retention end-lease --replaced" frees the pages of a mount. It spares one that
// may have the only correct copy of a page.
func IsReplacedMount(m *pb.MountStatus) bool {
	return m.GetSuperseded() && m.GetReport().GetMismatch() == ""
}

// replacedFaults reports all replaced primaries together. They are in the order of their creation.
func replacedFaults(replaced []mount) []Fault {
	if len(replaced) == 0 {
		return nil
	}
	last := replaced[len(replaced)-1]
	if len(replaced) == 1 {
		return []Fault{last.supersededFault()}
	}
	return []Fault{{
		Fault: fmt.Sprintf("%d mounted primaries were taken over, but their pages are still retained", len(replaced)), warning: true,
		Cause: fmt.Sprintf(`they may have changes that their successors lack. "everpage status -o json" lists them. The last one is %s; `+
			"to read its changes, start its server after: %s --allow-replaced", last.lease.Holder, last.remount),
		Cure: "once you need nothing from any of them: everpage retention end-lease --replaced --force",
	}}
}

// refusedMounts reports each mount once, although it may have tried several nodes.
func refusedMounts(r *Report) (list []Fault) {
	for _, n := range r.Status.GetNodes() {
		for _, refused := range n.GetHealth().GetRefusedMounts() {
			f := Fault{
				Fault: "the nodes refuse the reports of a mount that was created as " + refused.Holder,
				Cause: refused.Reason + ". It can evict nothing new, and its pages may not be retained",
				Cure: "if it is a copy, as of a machine's snapshot, stop its server and give it up with: everpage restore COPY --unmount --force; " +
					"otherwise replace it, by a take-over if it is the primary",
			}
			isOriginal := func(m mount) bool { return m.lease.Holder == refused.Holder && m.SilentSeconds < refused.Seconds }
			f.warning = slices.ContainsFunc(mountsOf(r), isOriginal) // that has reported since
			if !slices.ContainsFunc(list, func(other Fault) bool { return other.Fault == f.Fault }) {
				list = append(list, f)
			}
		}
	}
	return list
}

// tornPageFaults reports servers on mounts that lack the page images with which recovery repairs a torn page. A standby
// has those of its primary. The server of "everpage primary" never recovers, but its standbys do.
func tornPageFaults(r *Report) (list []Fault) {
	isOff := func(c *pb.Preflight) bool {
		return (c.Name == "full_page_writes" || c.Name == stream.NeedPageImages) && c.Value == "off"
	}
	if !slices.ContainsFunc(r.Primary, isOff) {
		return nil
	}
	const cure = "on the primary: ALTER SYSTEM SET full_page_writes = on; SELECT pg_reload_conf(); CHECKPOINT;"
	isDisposable := isManaged(r)
	for _, c := range r.Primary {
		if isDisposable && c.Name == stream.NeedImagesForStandbys {
			list = append(list, Fault{Fault: "a crash can corrupt a standby", Cause: "full_page_writes is " + c.Message, Cure: cure})
		}
	}
	for _, m := range mountsOf(r) {
		if m.Report.GetRole() == "standby" || (m.isFollowedPrimary() && !isDisposable) {
			list = append(list, Fault{
				Fault: "a crash can corrupt " + m.name,
				Cause: "full_page_writes is off on the primary, but a mount can tear a page, even on a file system that cannot",
				Cure:  cure,
			})
		}
	}
	return list
}

// isFollowedPrimary reports whether the mount's server is the primary that the nodes follow.
func (m mount) isFollowedPrimary() bool {
	r := m.Report
	replaced := m.Superseded || (r.GetTimeline() != 0 && r.GetTimeline() < m.deployment.Status.GetFollow().GetTimeline())
	return r.GetRole() == "primary" && !replaced && !m.isUnfollowed()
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
	if m.isUnfollowed() {
		return append(list, m.unfollowedFault())
	}
	if m.Unstored != "" && m.UnstoredSeconds >= maxUnstored.Seconds() {
		list = append(list, Fault{
			Fault: name + " would not survive the loss of all nodes", warning: role != "primary",
			Cause: fmt.Sprintf("after %s, the object store still lacks %s", seconds(m.UnstoredSeconds), m.Unstored),
			Cure:  "correct any fault of the object store, then run: everpage backup now",

			follows: []outage{{of: theStore}, {theStore, m.deployment.Status.GetLeader()}},
		})
	}
	if m.SilentSeconds >= maxMountSilence.Seconds() && !m.isManaged() { // failover reports that no primary is running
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
	list = append(list, m.diskFaults()...)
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
		text := fmt.Sprintf("it uses %s of %s, and %s are only on the nodes", size(uint64(max(0, r.UsedBytes))), size(uint64(r.LimitBytes)), size(remote))
		if r.Usage != nil {
			text += ", of which it caches " + size(min(remote, uint64(max(0, r.Usage.CacheBytes))))
		}
		return text
	case total == 0:
		return "it has not reported its progress yet"
	}
	return fmt.Sprintf("it has fetched %s of %s (%d%%)", size(total-remote), size(total), (total-remote)*100/total)
}
