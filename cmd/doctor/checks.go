package doctor

import (
	"cmp"
	"fmt"
	"maps"
	"regexp"
	"slices"
	"strings"
	"time"

	pb "everpage/pageapi/pagepb/everpage/v1"
	"everpage/wal/pg"
	"everpage/wal/stream"
)

// From where on something is a fault.
const (
	maxLag        = 2 << 30 // bytes of WAL
	maxArchiveLag = 5 * time.Minute
	maxBackupLag  = 30 * time.Minute    // beyond --backup-every
	fullPercent   = 10                  // of a disk that are still free
	ampleFree     = 100 << 30           // bytes; a disk with so much free, and more than the node takes, is not nearly full
	leastSafe     = 25                  // percent of what a slot may keep
	proofAge      = 35 * 24 * time.Hour // of everpage verify, once a month
	cloneAge      = 8 * 24 * time.Hour  // of everpage prove, once a day or a week
	certificateIn = 21 * 24 * time.Hour
	clockOff      = 2 * time.Second
)

const tooManyConnections = "53300"

// primary tells whether WAL comes in, and what of the primary's settings is wrong.
func primary(r *Report) (list []Fault) {
	f := r.Status.GetFollow()
	if pg.ServerKind(f.GetKind()) == pg.KindReplay && (f.ConsistentLsn != 0 || !detached(r)) {
		return importFaults(r)
	}
	server, attach := followed(r), "everpage attach CONNINFO"
	if server == "standby" {
		attach += " --from-standby"
	}
	if f.GetRemedy() != "" {
		return []Fault{notFollowed(f)}
	}
	if f.GetState() == "detached" {
		return []Fault{unattached(r)}
	}
	if isReplaced(r) {
		return []Fault{replaced(r)}
	}
	if isManaged(r) && r.Status.Leader == "" {
		return []Fault{pausedPrimary()}
	}
	for _, c := range r.Primary {
		if c.Name == stream.NeedPassword {
			list = append(list, Fault{Fault: "the node cannot connect to the " + server, Cause: c.Message, Cure: unlessReplaced(r, c.Remedy)})
			continue
		}
		// That few walsenders and slots are free says something before attach only: the nodes use them now.
		occupied := c.Name == "max_wal_senders" || c.Name == "max_replication_slots" ||
			(f.GetState() == "streaming" && c.Sqlstate == tooManyConnections)
		if c.Level == "error" && !occupied {
			cure := strings.ReplaceAll(c.Remedy, "\n", " ")
			if c.Name == stream.NeedHBA {
				cure = "run the output of this command with psql on the " + server + ": " + attach + " --dry-run --script"
			}
			if c.Name == stream.NeedHBA || c.Name == stream.NeedRole {
				cure = unlessReplaced(r, cure)
			}
			if c.Name == "wal_level" {
				cure += " Then restart the server"
			}
			list = append(list, Fault{
				Fault: c.Name + " is misconfigured on the " + server,
				Cause: c.Message,
				Cure:  cmp.Or(cure, "correct that, then run: "+attach),
			})
		}
	}
	if r.PrimaryError != "" {
		list = append(list, Fault{
			outage: outage{of: thePrimary},

			Fault: "the node cannot connect to the " + server,
			Cause: r.PrimaryError,
			Cure: "start the " + server + " if it is down; if the primary is lost, or an empty server has taken its place, " + restoreAdvice(r) +
				"; if the " + server + "'s address or the password has changed, run: " + attach,
		})
	}
	// The others wait while one node takes the base backup.
	importing := slices.ContainsFunc(r.Status.GetNodes(), func(n *pb.NodeStatus) bool { return n.FollowState == "importing" || n.FollowState == "catching up" })
	if len(list) == 0 && (f.GetState() == "stopped" || (f.GetState() == "waiting" && !(importing && f.GetConsistentLsn() == 0))) {
		cure := "correct that, then run: " + attach
		if sendsWAL(r) {
			cure = restoreAdvice(r) + `; with logging_collector, a server that has failed leaves its log in DIR/logs`
		}
		list = append(list, Fault{
			Fault: "no WAL is being received from the " + server,
			Cause: f.Message,
			Cure:  cure,

			follows: deadNodesIn(r, f.Message),
		})
	}
	return list
}

func slots(r *Report) (list []Fault) {
	server := followed(r)
	// The attach checks see the setting even without an SQL connection.
	unbounded := slices.ContainsFunc(r.Primary, func(c *pb.Preflight) bool { return c.Name == "max_slot_wal_keep_size" && c.Remedy != "" })
	if pg.ServerKind(r.Status.GetFollow().GetKind()) == pg.KindReplay { // the import manages its server
		return nil
	}
	importing := takesBaseBackup(r)
	for _, n := range r.Status.GetNodes() {
		for _, s := range n.GetHealth().GetSlots() {
			total := s.GetSafeBytes() + s.RetainedBytes
			switch {
			case s.Missing:
				list = append(list, Fault{
					Node:  n.Name,
					Fault: "slot " + s.Name + " is missing on the " + server,
					Cause: "it was dropped, and the node could not recreate it. The " + server + " may now remove WAL that is still needed",
					Cure:  "make sure that max_replication_slots allows another slot, then on the " + server + ": " + stream.CreateSlotSQL(s.Name),
				})
			case s.Lost:
				list = append(list, Fault{
					Node:  n.Name,
					Fault: "the " + server + " invalidated slot " + s.Name,
					Cause: "the node fell behind by more than max_slot_wal_keep_size",
					Cure:  "on the " + server + ": " + stream.DropSlotSQL(s.Name) + " " + stream.CreateSlotSQL(s.Name) + " Then check the history for gaps: everpage info",
				})
			case s.SafeBytes != nil && s.GetSafeBytes()*100 < total*leastSafe:
				list = append(list, Fault{
					Node:  n.Name,
					Fault: "slot " + s.Name + " is about to be invalidated",
					Cause: fmt.Sprintf("the %s retains %s of WAL for it, and will retain only %s more", server, size(s.RetainedBytes), size(s.GetSafeBytes())),
					Cure:  raiseSlots(r, 2*total),
				})
			case s.SafeBytes == nil && s.RetainedBytes > maxLag:
				list = append(list, Fault{
					Node:    n.Name,
					Fault:   fmt.Sprintf("the %s retains %s of WAL for slot %s, without a limit", server, size(s.RetainedBytes), s.Name),
					warning: importing,
					Cause:   "the node or the object store consumes WAL more slowly than it is written; the " + server + "'s disk may fill",
					Cure:    "find what is lagging: everpage status; and on the " + server + ": " + limitSlots(r),
				})
			case s.SafeBytes == nil:
				unbounded = true
			}
		}
	}
	if unbounded && len(list) == 0 {
		list = append(list, Fault{
			Fault: "the WAL that the " + server + " retains for Everpage is unlimited", warning: true, Risk: riskUnlimitedSlots,
			Cause: "max_slot_wal_keep_size is -1: while a node or the object store is unavailable, " +
				"WAL accumulates until the " + server + "'s disk is full" + roomNote(r),
			Cure: "on the " + server + ": " + limitSlots(r),
		})
	}
	return append(list, slotRoomFaults(r)...)
}

func disks(r *Report) (list []Fault) {
	for _, n := range r.Status.GetNodes() {
		h := n.GetHealth()
		switch {
		case h.GetWriteError() != "":
			list = append(list, Fault{
				Node:  n.Name,
				Fault: "could not write to the page store",
				Cause: h.WriteError,
				Cure:  "free disk space or replace the disk, then restart the node",
			})
		case h.GetDiskBytes() > 0 && n.DiskFreeBytes*100 < h.DiskBytes*fullPercent && n.DiskFreeBytes < max(ampleFree, n.StoreBytes+n.SpoolBytes):
			list = append(list, Fault{
				Node:   n.Name,
				Fault:  "the disk is nearly full",
				shared: n.Name,
				Cause:  fmt.Sprintf("%s of %s free; the page store uses %s, the WAL spool %s", size(n.DiskFreeBytes), size(h.DiskBytes), size(n.StoreBytes), size(n.SpoolBytes)),
				Cure: "retain less history: everpage retention set 7d; or evict pages that are in the object store: " +
					"restart the node with --disk-budget SIZE",
			})
		}
		if h.GetCorruptShards() > 0 {
			list = append(list, Fault{
				Node:  n.Name,
				Fault: fmt.Sprintf("%d shards are corrupt on disk", h.CorruptShards),
				Cause: "the disk or the memory returned data that differs from what was written. The shards are being fetched again",
				Cure:  "check the hardware, then the page store: everpage check --server " + n.Address,
			})
		}
	}
	return list
}

func hasStoreKey(r *Report) bool {
	return slices.ContainsFunc(r.Status.GetNodes(), func(n *pb.NodeStatus) bool { return n.GetHealth().GetStoreKey() != "" })
}

// storeKey asks for a copy of the keys: the nodes may be lost together. It is enough that one node was shown it.
func storeKey(r *Report) (list []Fault) {
	copied := map[string]bool{}
	for _, n := range r.Status.GetNodes() {
		if h := n.GetHealth(); h.GetStoreKey() != "" {
			copied[h.StoreKey] = copied[h.StoreKey] || h.StoreKeyCopied
		}
	}
	for _, n := range r.Status.GetNodes() {
		if h := n.GetHealth(); h.GetStoreKey() != "" && !copied[h.StoreKey] {
			copied[h.StoreKey] = true // said once
			list = append(list, Fault{
				Node:  n.Name,
				Fault: "no copy of the object store's encryption keys has been confirmed",
				Cause: "if the nodes are lost, the backup cannot be decrypted without the keys, and all history is lost",
				Cure: "copy the --store-key-file to a location separate from the nodes and the bucket, then run there: " +
					"everpage store confirm-copy FILE",
			})
		}
	}
	return list
}

// requestedEnd matches the reasons that nodes of all releases record when the user ends a history with "everpage attach".
var requestedEnd = regexp.MustCompile(`^(a new history was asked for|PostgreSQL \d+ of system \d+ was attached)`)

func archive(r *Report) (list []Fault) {
	for _, s := range r.Stores {
		for _, g := range s.Backups.GetArchive().GetGaps() {
			list = append(list, Fault{
				Node:  s.Node,
				Fault: "WAL is missing in the object store: " + g,
				Cause: "it was deleted from the object store, or no node still had it when the object store became available again",
				Cure:  "back up the pages beyond the gap, so that a recovery does not need that WAL: everpage backup now && everpage verify",
			})
		}
	}
	for _, b := range r.Info.GetBranches() {
		for _, h := range b.Holes {
			if b.DroppedHours > 0 || requestedEnd.MatchString(h) {
				continue
			}
			list = append(list, Fault{
				Fault: fmt.Sprintf("lineage %d has a gap: %s", b.Number, h),
				Cause: "the primary removed WAL before any node had received it",
				Cure: "that period cannot be recovered. To prevent another gap, check max_slot_wal_keep_size: " +
					"everpage attach CONNINFO --dry-run",
			})
		}
	}
	return list
}

func lag(r *Report) (list []Fault) {
	f := r.Status.GetFollow()
	for _, n := range r.Status.GetNodes() {
		if at := n.ReadableLsn; n.Alive && at != 0 && f.GetPrimaryLsn() > at+maxLag {
			list = append(list, Fault{
				Node:  n.Name,
				Fault: fmt.Sprintf("reads are %s of WAL behind the primary", size(f.PrimaryLsn-at)),
				Cause: cmp.Or(n.FollowMessage, "the node or its disk is too slow for this load, or the node was down"),
				Cure:  "check whether it catches up: everpage status --watch; if not, add CPU or use a faster disk",
			})
		}
	}
	return slices.Concat(list, standbyLag(r), backupLag(r), onlyOlderLineages(r))
}

func damage(r *Report) []Fault {
	list := lostPages(r)
	for _, b := range r.Info.GetBranches() {
		for _, d := range b.Damaged {
			list = append(list, Fault{
				Fault: fmt.Sprintf("%d pages of %s cannot be read", d.Pages, cmp.Or(d.Name, d.Path)),
				Cause: d.Reason,
				Cure: "if the page is bad on the primary, reindex or rewrite its relation there (restore needs --salvage until then); " +
					"for a WAL record, install a newer release on all nodes, then run: everpage repair",
			})
		}
		for _, u := range b.Unproven {
			list = append(list, Fault{
				Fault: fmt.Sprintf("part of lineage %d cannot be restored: %s", b.Number, u),
				Cause: "this release could not redo a WAL record",
				Cure:  "install a newer release on all nodes, then run: everpage repair",
			})
		}
	}
	return list
}

// leases holds where history begins against what is to be kept beyond that.
func leases(r *Report) (list []Fault) {
	for _, b := range r.Retention.GetBranches() {
		begins := max(b.PlannedLsn, b.AppliedLsn)
		// A mount may begin below a horizon that is only planned.
		ofMount := slices.ContainsFunc(r.Status.GetLeases(), func(l *pb.LeaseStatus) bool { return l.Mount != nil && l.Lsn == b.OldestLeaseLsn })
		if b.OldestLeaseLsn != 0 && b.OldestLeaseLsn < begins && !ofMount {
			list = append(list, Fault{
				Fault: fmt.Sprintf("history of lineage %d before %s is due for garbage collection, but a lease requires it from %s on", b.Branch, pg.LSN(begins), pg.LSN(b.OldestLeaseLsn)),
				Cause: "the lease was acquired while the horizon was advancing. Its pages are retained until it ends",
				Cure:  "find its holder: everpage retention show",
			})
		}
		for _, c := range r.Clones {
			leased := slices.ContainsFunc(r.Status.GetLeases(), func(l *pb.LeaseStatus) bool { return l.Branch == c.Branch && l.Lsn == uint64(c.LSN) })
			if c.Branch == b.Branch && uint64(c.LSN) < b.AppliedLsn && !leased {
				list = append(list, Fault{
					Fault: fmt.Sprintf("clone %s is based on %s, but history now starts at %s: pages that it has not yet read were garbage-collected", c.Name, c.LSN, pg.LSN(b.AppliedLsn)),
					Cause: "its lease expired while no supervisor was running",
					Cure:  "everpage clone rm " + c.Name + "; to protect future clones, keep a supervisor running: everpage clone supervise",
				})
			}
		}
	}
	return list
}

// proof tells whether the backup, and a server of the past, were found right lately.
func proof(r *Report) (list []Fault) {
	// Only the node that has verified the backup remembers that.
	if recoverable(r, mainLineage(r)) && len(silentNodes(r)) == 0 {
		list = verified(r)
	}
	p := r.Info.GetProof()
	if p == nil {
		return list
	}
	at := time.UnixMicro(p.BeganUs)
	switch age := r.Ended.Sub(at); {
	case p.Failure != "":
		list = append(list, Fault{
			Fault: fmt.Sprintf("everpage prove failed at %s on lineage %d", pg.LSN(p.Lsn), p.Branch),
			Cause: strings.ReplaceAll(p.Failure, "\n", "; "),
			Cure: fmt.Sprintf("use pg_amcheck to check whether the primary has the same problem. Then check that target again: "+
				"everpage prove --lsn %s --branch %d", pg.LSN(p.Lsn), p.Branch),
		})
	case age >= cloneAge:
		list = append(list, Fault{
			Fault: "recoverability was last checked " + seconds(age.Seconds()) + " ago",
			Cause: "everpage prove has not run since then",
			Cure:  "everpage prove; to run it regularly: systemctl enable --now everpage-prove.timer",
		})
	}
	return list
}

// verified tells whether the backup was found right lately. What nobody ever verified is no proof at all.
func verified(r *Report) []Fault {
	var last int64
	for _, n := range r.Status.GetNodes() {
		last = max(last, n.GetHealth().GetVerifiedUs())
	}
	f := Fault{
		Fault: "the backup was never verified",
		Cause: "everpage verify has never completed successfully",
		Cure:  "everpage verify",
	}
	if last == 0 {
		return []Fault{f}
	}
	age := r.Ended.Sub(time.UnixMicro(last))
	if age < proofAge {
		return nil
	}
	f.Fault, f.Cause = "the backup was last verified "+seconds(age.Seconds())+" ago", "everpage verify has not run since then, or has failed"
	return []Fault{f}
}

func versions(r *Report) (list []Fault) {
	nodes := slices.DeleteFunc(slices.Clone(r.Status.GetNodes()), func(n *pb.NodeStatus) bool { return n.Version == "" })
	for _, n := range nodes {
		if n.Version != nodes[0].Version {
			list = append(list, Fault{
				Node:  n.Name,
				Fault: fmt.Sprintf("the node runs release %s, but %s runs %s", n.Version, nodes[0].Name, nodes[0].Version),
				Cause: "an upgrade is incomplete",
				Cure:  "install the same release on both, and restart the older one: systemctl restart everpage",
			})
		}
	}
	if len(list) == 0 && len(nodes) > 0 && nodes[0].Version != r.Version {
		list = append(list, Fault{
			Fault: fmt.Sprintf("this command is from release %s, but the nodes run %s", r.Version, nodes[0].Version),
			Cause: "only one of them was upgraded",
			Cure:  "install the nodes' release on this machine",
		})
	}
	return list
}

// certificates looks at those of clients. Nodes renew their own. A newer one of the same name takes the place of an older one.
func certificates(r *Report) (list []Fault) {
	newest := map[string]Certificate{}
	for _, c := range r.Certificates {
		if c.Ends.After(newest[c.Name].Ends) {
			newest[c.Name] = c
		}
	}
	for _, name := range slices.Sorted(maps.Keys(newest)) {
		c := newest[name]
		cause := "it has not been renewed. If the client no longer needs one, run: everpage cert revoke " + c.Name
		switch left := c.Ends.Sub(r.Ended); {
		case left <= 0:
			list = append(list, Fault{Fault: "certificate " + c.Name + " has expired", Cause: cause, Cure: c.Renew})
		case left < certificateIn:
			list = append(list, Fault{
				Fault: "certificate " + c.Name + " expires in " + seconds(left.Seconds()),
				Cause: cause,
				Cure:  c.Renew,
			})
		}
	}
	return list
}

// clocks holds the nodes' clocks against this machine's. Each was read between the report's begin and end.
func clocks(r *Report) (list []Fault) {
	seen := 0
	for _, n := range r.Status.GetNodes() {
		if n.GetHealth() == nil {
			continue
		}
		seen++
		at := time.UnixMicro(n.Health.ClockUs)
		off := max(r.Began.Sub(at), at.Sub(r.Ended))
		if off < clockOff {
			continue
		}
		way := "ahead of"
		if at.Before(r.Began) {
			way = "behind"
		}
		list = append(list, Fault{
			Node:  n.Name,
			Fault: fmt.Sprintf("the clock is %s %s this machine's", seconds(off.Seconds()), way),
			Cause: "time synchronization is not running",
			Cure:  "timedatectl set-ntp true",
		})
	}
	if seen > 1 && len(list) == seen {
		return []Fault{{
			Fault: "the clock of this machine differs from those of all nodes: " + list[0].Fault,
			Cause: "time synchronization is not running on this machine",
			Cure:  "timedatectl set-ntp true",
		}}
	}
	return list
}

func size(n uint64) string { return pg.PrettySize(int64(n)) }

// seconds is a span of time for people.
func seconds(s float64) string {
	d := time.Duration(s * float64(time.Second))
	switch {
	case d >= 48*time.Hour:
		return fmt.Sprintf("%d days", d/(24*time.Hour))
	case d >= 2*time.Minute:
		return strings.TrimSuffix(d.Round(time.Minute).String(), "0s")
	}
	return fmt.Sprintf("%.0f s", d.Seconds())
}
