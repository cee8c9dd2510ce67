package doctor

import (
	"slices"
	"strings"

	pb "everpage/pageapi/pagepb/everpage/v1"
	"everpage/wal/pg"
	"everpage/wal/stream"
)

// This file warns of what a working installation still lacks for production. None of it is a fault.

// The risks that an operator can accept. They appear on command lines and in JSON, so they must not change.
const (
	riskNoSQL          = "no-sql-connection"
	riskNoGrants       = "no-grants"
	riskNoRetention    = "no-retention"
	riskNoStore        = "no-store"
	riskNoProof        = "no-proof"
	riskNoBatching     = "no-batching"
	riskUnlimitedSlots = "unlimited-slots"
	riskNoSandbox      = "no-sandbox"
	riskNoFUSE         = "no-fuse"
	riskSlotTimeout    = "slot-timeout"
	riskUnconditional  = "no-conditional-writes"
	riskUnusedSettings = "unused-settings"
	riskNoDump         = "no-pg-dump"
	riskSubscriptions  = "asynchronous-subscriptions"
	riskNoSpare        = "no-spare"
)

// Risks lists the values of Fault.Risk.
var Risks = []string{
	riskNoSQL, riskNoGrants, riskNoRetention, riskNoStore, riskNoProof, riskNoBatching, riskUnlimitedSlots, riskSlotTimeout,
	riskNoSandbox, riskNoFUSE, riskUnconditional, riskUnusedSettings, riskNoDump, riskSubscriptions, riskNoSpare,
}

// Accept removes the warnings of some risks. A check that has lost one says so, instead of claiming that all is well.
func Accept(results []Result, risks []string) {
	for i := range results {
		r := &results[i]
		what := "nothing was found but accepted risks:"
		for _, risk := range risks {
			before := len(r.Warnings)
			r.Warnings = slices.DeleteFunc(r.Warnings, func(f Fault) bool { return f.Risk == risk })
			if len(r.Warnings) < before {
				what += " " + risk
				r.What = what
			}
		}
	}
}

// recordsServer reports whether a server of the user's is attached, and not that of an import.
func recordsServer(r *Report) bool {
	return !detached(r) && pg.ServerKind(r.Status.GetFollow().GetKind()) != pg.KindReplay
}

func production(r *Report) []Fault {
	list := serverRisks(r)
	if p := r.Retention; p != nil && p.Seconds == 0 && p.WalBytes == 0 {
		list = append(list, Fault{
			Risk:  riskNoRetention,
			Fault: "all history is kept forever, so it grows until its storage is full",
			Cause: "the retention has no limit",
			Cure:  "choose how far back you need to recover; this deletes older history: everpage retention set 7d",
		})
	}
	if !hasStore(r) && slices.ContainsFunc(r.Stores, func(s Store) bool { return s.Absent }) {
		list = append(list, Fault{
			Risk:   riskNoStore,
			Fault:  "the history has no backup, and would be lost with the nodes' disks",
			Cause:  "no node has an object store",
			Cure:   `add "store: s3://BUCKET/PREFIX" to the configuration file of each node, and restart it (docs/backup.md)`,
			shared: riskNoStore,
		})
	}
	if len(r.Info.GetBranches()) > 0 && r.Info.GetProof() == nil {
		list = append(list, Fault{
			Risk:  riskNoProof,
			Fault: "no recovery has been tested",
			Cause: "everpage prove has never run",
			Cure:  `everpage prove; to repeat it daily, add "prove-every: 1d" to the configuration file of a node, and restart it`,
		})
	}
	for i := range list {
		list[i].warning = true
	}
	return list
}

// serverRisks turns the advice of the attach checks into findings.
func serverRisks(r *Report) (list []Fault) {
	server := followed(r)
	script := "run the output of this command with psql on the primary: everpage attach CONNINFO --dry-run --script"
	if server == "standby" {
		script = "run the output of this command with psql on the primary and on the standby: " +
			"everpage attach CONNINFO --from-standby --dry-run --script"
	}
	for _, c := range r.Primary {
		f := Fault{Cause: c.Message}
		switch {
		case c.Level != "warning":
			continue
		case c.Name == stream.NeedSQL:
			f.Risk = riskNoSQL
			f.Fault = "the nodes have no SQL connection to the " + server
			f.Cure = "correct that; if pg_hba.conf or a privilege is the cause, " + script
		case c.Name == stream.NeedGrants && c.Remedy != "":
			f.Risk = riskNoGrants
			f.Fault = "the role lacks grants, so a restore may lack the " + server + "'s pg_hba.conf and some of its settings"
			f.Cure = script
		case c.Name == stream.NeedBatching:
			f.Risk = riskNoBatching
			f.Fault = "the nodes cannot take WAL in batches, which costs them more CPU time under load"
			f.Cure = "raise the connection limit, or turn off the logging of each statement for the nodes' role with ALTER ROLE ... SET"
		case c.Name == stream.NeedSubscribers:
			f.Risk = riskSubscriptions
			f.Fault = "subscriptions commit asynchronously"
			f.Cure = "let commits wait for the nodes, and run in the database of each: " + strings.ReplaceAll(c.Remedy, "\n", " ")
		case c.Name == "idle_replication_slot_timeout":
			f.Risk = riskSlotTimeout
			f.Fault = "the " + server + " invalidates idle slots, which can leave a gap in the history"
			f.Cure = "on the " + server + ": ALTER SYSTEM SET idle_replication_slot_timeout = 0; SELECT pg_reload_conf();"
		default:
			continue
		}
		list = append(list, f)
	}
	return list
}

func productionUnchecked(r *Report) []string {
	reasons := append(historyUnchecked(r), needsAdmin(r)...)
	refused := slices.ContainsFunc(r.Primary, func(c *pb.Preflight) bool { return c.Name == stream.NeedPassword })
	if r.PrimaryError != "" || refused {
		reasons = append(reasons, "the "+followed(r)+" could not be asked for the role's grants")
	}
	for _, c := range r.Primary {
		if c.Name == stream.NeedGrants && c.Level != "ok" && c.Remedy == "" {
			reasons = append(reasons, "the role's grants cannot be seen without an SQL connection")
		}
	}
	return reasons
}
