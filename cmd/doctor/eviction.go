package doctor

import (
	"cmp"
	"fmt"
	"strings"

	"everpage/cmd/internal/advice"
	"everpage/cmd/internal/mountspace"
	pb "everpage/pageapi/pagepb/everpage/v1"
	"everpage/wal/pg"
)

// This file has the findings about mounts with a size limit.

// evictionDelays explains the values of pageapi.EvictionDelay, other than "unevictable".
var evictionDelays = map[string]struct{ cause, cure string }{
	"writes":  {"the server writes faster than pages are evicted", "wait for the load to pass"},
	"nodes":   {"the nodes are away, or lack the server's WAL", "make sure that they follow the primary, and that the mount reaches them"},
	"store":   {"the object store lacks the server's WAL, or is damaged", "correct any fault of the object store"},
	"disk":    {"its disk is full or fails", "enlarge or repair its file system"},
	"history": {cause: "the history that the nodes follow does not continue from its pages"},
}

// EvictionDelay says why a mount's eviction is behind. It is empty if it is not.
func EvictionDelay(u *pb.MountUsage) string {
	if u.GetBehind() == "unevictable" {
		return largestKind(u).String()
	}
	return cmp.Or(evictionDelays[u.GetBehind()].cause, u.GetBehind())
}

func largestKind(u *pb.MountUsage) mountspace.Kind {
	space := mountspace.Space{Pages: u.PageBytes, WAL: u.WalBytes, Unlogged: u.UnloggedBytes, Temporary: u.TemporaryBytes, Other: u.OtherBytes}
	return space.Largest()
}

// evictionCure says how to make a mount smaller.
func evictionCure(u *pb.MountUsage) string {
	cure, largest := evictionDelays[u.Behind].cure, largestKind(u)
	switch {
	case cure == "":
		return largest.Remedy
	case largest.Evictable:
		return cure
	}
	return cure + "; if that is not enough, " + largest.Remedy
}

// MountSpace lists a mount's disk space by kind.
func MountSpace(u *pb.MountUsage) string {
	return fmt.Sprintf("pages %s, cache %s, WAL %s, unlogged %s, temporary %s, other %s; its disk has %s free",
		pg.PrettySize(u.PageBytes), pg.PrettySize(u.CacheBytes), pg.PrettySize(u.WalBytes), pg.PrettySize(u.UnloggedBytes),
		pg.PrettySize(u.TemporaryBytes), pg.PrettySize(u.OtherBytes), pg.PrettySize(u.FreeBytes))
}

// isStranded reports whether the mount can never evict newer pages again.
func (m mount) isStranded() bool {
	return m.History == "lost" || m.Report.GetUsage().GetBehind() == "history"
}

// isSmallPrimary reports whether the mount evicts pages under the primary that the nodes follow.
func (m mount) isSmallPrimary() bool {
	return m.Report.GetKeepsLimit() && m.isFollowedPrimary()
}

// isManaged reports whether the mount is that of "everpage primary".
func (m mount) isManaged() bool { return isManaged(m.deployment) && m.isSmallPrimary() }

// resizing says how to change the mount's limit on its machine.
func (m mount) resizing() string {
	if m.isManaged() {
		return `restart "everpage primary" with another --disk`
	}
	return m.remount + " --disk SIZE"
}

// replacement says how to put the server on the history that the nodes follow.
func (m mount) replacement() string {
	if !m.isSmallPrimary() {
		return "create it again as a new replica; then stop this one, and run on its machine: " + m.giveUp
	}
	if m.isManaged() {
		return `once the nodes stream, run "everpage backup now", and then: everpage history fail-over`
	}
	return fmt.Sprintf(`once the nodes stream and commits wait for them, run "everpage backup now", stop the server, and run: `+
		"everpage restore NEWDIR --in-place --take-over --mount --disk %dMB; then start the server there", m.Report.LimitBytes>>20)
}

func (m mount) strandedFault() Fault {
	f := Fault{Fault: m.name + " can no longer stay within its size", Cure: m.replacement()}
	f.Cause = cmp.Or(m.Report.GetProblem(), EvictionDelay(m.Report.GetUsage()))
	if m.History == "lost" {
		f.Cause = fmt.Sprintf("the history after %s has expired. Only its pages at that LSN are retained", pg.LSN(m.lease.Lsn))
	}
	if m.isSmallPrimary() && !m.isManaged() {
		f.Cure += ". Or, if all pages fit on its disk: " + m.remount + " --disk all"
	}
	return f
}

func (m mount) mismatchFault() Fault {
	f := Fault{
		Fault: m.name + " has pages that differ from the nodes'",
		Cause: m.Report.Mismatch + ". The server keeps its own, but a restore, a clone or a take-over would get those of the nodes",
		Cure: "report this as a bug; unless you have done so since, " +
			advice.For(advice.Facts{OnlyServer: true}, advice.Setup{NewHistory: newHistory(m.deployment)}),
	}
	if m.Report.Problem != "" { // a base backup would copy a corrupt page
		f.Cure = "first see to the failure that the mount reports; if that leaves its pages as they are, " + f.Cure
	}
	if m.Report.Role != "branch" && !(m.isManaged() && sendsWAL(m.deployment)) { // whose steps end with a take-over
		f.Cure += " After that: " + m.replacement()
	}
	return f
}

func (m mount) supersededFault() Fault {
	f := Fault{
		Fault: m.name + " was taken over, but its pages are still retained", warning: true,
		Cause: "it may have changes that its successor lacks; to read them, start its server after: " + m.remount + " --allow-replaced",
		Cure:  m.disposal(),
	}
	if mismatch := m.Report.GetMismatch(); mismatch != "" {
		f.Cause += ". It may also have the only correct copy of some pages: " + mismatch
	}
	return f
}

// sizeFaults warns of a mount that is larger than it should be, but can still evict.
func (m mount) sizeFaults() []Fault {
	r := m.Report
	behind := r.GetUsage().GetBehind()
	exceeds := r.GetUsedBytes() > r.GetLimitBytes()
	if r.GetUsage() == nil || (behind == "" && !exceeds) {
		return nil
	}
	f := Fault{
		Fault: "the eviction of " + m.name + " is behind", warning: true,
		Cause: fmt.Sprintf("it uses %s of %s (%s)", pg.PrettySize(r.UsedBytes), pg.PrettySize(r.LimitBytes), MountSpace(r.Usage)),
		Cure:  evictionCure(r.Usage),
	}
	if exceeds {
		f.Fault = m.name + " exceeds its limit"
	}
	if behind != "unevictable" { // which says that by itself
		f.Cause += "; " + largestKind(r.Usage).String()
	}
	if behind != "" {
		f.Cause = EvictionDelay(r.Usage) + "; " + f.Cause
	}
	if behind != "disk" && !m.isClone {
		f.Cure += "; or raise the limit on its machine: " + m.resizing()
	}
	return []Fault{f}
}

// diskFaults reports a disk that others have filled so far that it would be full before eviction takes hot pages.
func (m mount) diskFaults() []Fault {
	r := m.Report
	if r.GetUsage() == nil || m.isClone || r.UsedBytes+r.Usage.FreeBytes >= r.LimitBytes/100*80 {
		return nil
	}
	f := Fault{
		Fault: "the disk of " + m.name + " cannot hold its limit", warning: true,
		Cause: fmt.Sprintf("it uses %s of %s, but only %s are free", pg.PrettySize(r.UsedBytes), pg.PrettySize(r.LimitBytes), pg.PrettySize(r.Usage.FreeBytes)),
		Cure:  "free space on its file system, or enlarge that; or lower the limit on its machine: " + m.resizing(),
	}
	if r.Usage.FreeBytes <= r.LimitBytes/100*5 {
		f.Fault, f.warning = "the disk of "+m.name+" is full", false
	}
	return []Fault{f}
}

// roomForWAL returns how much WAL fits on the primary's disk. Only a mount with a limit reports that.
func roomForWAL(r *Report) (room int64, known bool) {
	for _, m := range mountsOf(r) {
		if u := m.Report.GetUsage(); u != nil && m.isSmallPrimary() && followed(r) == "primary" {
			return u.FreeBytes + u.WalBytes + u.CacheBytes, true // the cache gives way
		}
	}
	return 0, false
}

// limitSlots returns the statements that keep slots from filling the disk.
func limitSlots(r *Report) string {
	if room, known := roomForWAL(r); known {
		return setOnServer("max_slot_wal_keep_size", fmt.Sprintf("%dMB", max(1, room/2>>20)))
	}
	return setOnServer("max_slot_wal_keep_size", "64GB") + " (adjust the size to the space available for pg_wal)"
}

// raiseSlots says how to let slots retain more.
func raiseSlots(r *Report, limit uint64) string {
	cure := "on the " + followed(r) + ": " + setOnServer("max_slot_wal_keep_size", size(limit))
	if room, known := roomForWAL(r); known && int64(limit) > room {
		return fmt.Sprintf("enlarge the primary's disk by %s; then %s", pg.PrettySize(int64(limit)-room), cure)
	}
	return cure
}

// slotRoomFaults warns of a limit for slots that the primary's disk cannot hold.
func slotRoomFaults(r *Report) []Fault {
	room, known := roomForWAL(r)
	value, _, _ := strings.Cut(primaryCheck(r, "max_slot_wal_keep_size").GetMessage(), ":")
	limit, err := pg.ParseSize(value)
	if !known || err != nil || limit <= room { // -1 has a warning of its own
		return nil
	}
	return []Fault{{
		Fault: "slots may retain more WAL than the primary's disk can hold", warning: true,
		Cause: fmt.Sprintf("max_slot_wal_keep_size is %s, but there is room for %s", value, pg.PrettySize(room)),
		Cure:  "enlarge the disk; or on the primary: " + limitSlots(r),
	}}
}

// roomNote ends a sentence about the primary's disk, if its size is known.
func roomNote(r *Report) string {
	if room, known := roomForWAL(r); known {
		return "; it has room for " + pg.PrettySize(room)
	}
	return ""
}

// sameLimit returns the flag that gives a successor the limit of the primary, if that has one.
func sameLimit(r *Report) string {
	for _, m := range mountsOf(r) {
		if m.isSmallPrimary() {
			return fmt.Sprintf(" --disk %dMB", m.Report.LimitBytes>>20)
		}
	}
	return ""
}
