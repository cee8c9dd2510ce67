// Package doctor finds what is wrong with a deployment, why, and what to do about it. It looks at a report that others gather, and asks nobody itself.
package doctor

import (
	"slices"
	"time"

	"everpage/cmd/compute/sortorder"
	pb "everpage/pageapi/pagepb/everpage/v1"
	"everpage/wal/pg"
)

// Report is how a deployment is. What could not be had is nil or empty.
type Report struct {
	Began, Ended time.Time // between them all clocks were read, by the clock of this machine
	Version      string    // of this release
	Status       *pb.StatusResponse
	Shards       []*pb.ShardInfo // only while a node is down
	Info         *pb.InfoResponse
	Retention    *pb.RetentionResponse
	Primary      []*pb.Preflight // what following the primary needs
	PrimaryError string          // why the primary could not be asked
	Stores       []Store         // of each node that answers, in the order of Status
	Clones       []Clone         // on this machine, whose pages come from the page server
	Certificates []Certificate   // of clients
	Branches     []*pb.Branch    // of all sources

	// Restricted says that the caller may not list the certificates, nor probe the primary and the object store.
	Restricted bool

	SortOrder sortorder.Findings // this machine's, against the latest state of the source
	DumpError error              // this machine has the source's server, but not its pg_dump
}

// Store is the object store as one node sees it.
type Store struct {
	Node      string
	NodeError string // why the node could not be asked
	Absent    bool   // the node has none
	Denied    bool   // it reaches the object store, and may not write there
	Error     string
	Backups   *pb.BackupsResponse
	Problems  []*pb.StoreProblem // that the node's test of its capabilities has found
}

// Clone is a clone and as of when it is.
type Clone struct {
	Name   string
	Branch uint32
	LSN    pg.LSN
}

// Certificate is one that a client shows.
type Certificate struct {
	Name  string
	Ends  time.Time
	Renew string // the command that makes a newer one
}

// Fault is one thing that is wrong.
type Fault struct {
	Check  string `json:"check"`
	Source string `json:"source,omitempty"` // empty if it is about the cluster, or the default source is the only one
	Node   string `json:"node,omitempty"`
	Duty   string `json:"duty,omitempty"` // the node's background duty that fails, if it is about one
	Fault  string `json:"fault"`
	Cause  string `json:"cause"`
	Cure   string `json:"cure"`           // a command to type, where there is one
	Risk   string `json:"risk,omitempty"` // names a warning that may be a deliberate choice; see Accept

	Effects []Effect `json:"effects,omitempty"` // what else was found that follows from it

	warning bool   // it is a risk, or may pass
	shared  string // identifies a fault that all sources have in common; empty for any other

	outage  outage   // that it reports
	follows []outage // any of these would explain it
	effect  string   // its text as an effect, if that differs from Fault
	relief  string   // what helps with it while a node stays down
}

// Result is what one check found. It is "ok" only if all three lists are empty.
type Result struct {
	Name      string
	What      string // is true if it is "ok"
	Faults    []Fault
	Warnings  []Fault
	Unchecked []string // why it could not see everything
}

// check looks for one kind of fault.
type check struct {
	name, what string
	find       func(*Report) []Fault
	unchecked  func(*Report) []string // nil: it always sees everything
	applies    func(*Report) bool     // whether the deployment has such a thing at all; nil: it does
	scope      scope
}

// scope says what a check is about.
type scope int

const (
	ofSource scope = iota
	ofCluster
	ofBoth             // those of its faults that are shared are about the cluster
	ofClusterAndDuties // the check is about the cluster, but each source has duties under it
)

func hasCertificates(r *Report) bool { return len(r.Certificates) > 0 || r.Restricted }

// checks lists them in the order in which they are shown. Their faults have that of bySeverity.
func checks(r *Report) []check {
	lagWhat, proofWhat := "reads are not lagging", "everpage prove passed recently"
	if hasStore(r) {
		lagWhat, proofWhat = "reads and backups are not lagging", "everpage verify and everpage prove passed recently"
	}
	all := []check{
		{"nodes", "all nodes respond", nodes, silentNodes, nil, ofCluster},
		{"primary", "the " + followed(r) + " is attached and correctly configured", primary, primaryUnchecked, nil, ofSource},
		{"base backup", "commits do not wait for a base backup", heldCommits, nil, backupHoldsCommits, ofSource},
		{"commits", "the primary has all commits of its predecessors", leftBehind, nil, hasLeftBehind, ofSource},
		{"slots", "the " + followed(r) + " retains WAL for the nodes, within a limit", slots, slotsUnchecked, usesSlots, ofSource},
		{"disk", "the nodes have enough free disk space", disks, disksUnchecked, nil, ofBoth},
		{"object store", "all nodes reach the object store, and it has the required capabilities", objectStore, storeUnchecked, nil, ofSource},
		{"secrets", "no password is known to be exposed", exposedSecrets, nil, hasExposedSecret, ofSource},
		{"store key", "a copy of the object store's keys has been confirmed", storeKey, silentNodes, hasStoreKey, ofCluster},
		{"archive", "no WAL is known to be lost", archive, archiveUnchecked, nil, ofSource},
		{"lag", lagWhat, lag, lagUnchecked, nil, ofSource},
		{"replicas", "every shard has its replicas", replicas, nil, nil, ofSource},
		{"damage", "no page is known to be unreadable", damage, damageUnchecked, nil, ofSource},
		{"duties", "no other background duty is failing, and no node warns", nodeWarnings, dutiesUnchecked, nil, ofSource},
		{"leases", "the pages of all leases, and of this account's clones, are retained", leases, historyUnchecked, nil, ofSource},
		{"mounts", "all mounts report and keep their limits, and no primary is still fetching its pages", mounts, mountsUnchecked, hasMounts, ofSource},
		{"failover", "an agent runs the primary, and a spare can take over", failover, nil, hasAgents, ofSource},
		{"kept files", "a successor would get all files, and no take-over has lost any", keptFiles, nil, sendsWAL, ofSource},
		{"sort order", sortorder.NoDifference.String(), sortOrder, sortOrderUnchecked, sortsByLibrary, ofSource},
		{"proof", proofWhat, proof, proofUnchecked, nil, ofSource},
		{"production", "the role has its grants, and there are a retention, an object store and a proof", production, productionUnchecked, recordsServer, ofSource},
		{"settings", harmlessSettings(r), mistakenSettings, nil, hasUnusedSettings, ofCluster},
		{"pg_dump", "this machine has pg_dump", missingDump, nil, lacksDump, ofSource},
		{"versions", "all nodes run the same release", versions, silentNodes, nil, ofCluster},
		{"certificates", "no client certificate is about to expire", certificates, needsAdmin, hasCertificates, ofCluster},
		{"masking", "no refresh has failed, and no masked branch is known to hold older data", masking, nil, hasMasking, ofCluster},
		{"clocks", "the clocks of the nodes and of this machine agree, and commit times are in order", clocks, silentNodes, nil, ofClusterAndDuties},
	}
	if ReadOnly(r.Status) { // it has no primary and makes no backup
		omitted := []string{"primary", "slots", "store key", "lag", "production"}
		return slices.DeleteFunc(all, func(c check) bool { return slices.Contains(omitted, c.name) })
	}
	return all
}

// Run runs the checks that apply to a deployment with one source.
func Run(r *Report) (results []Result) {
	for _, c := range checks(r) {
		if c.applies == nil || c.applies(r) {
			results = append(results, c.run(r))
		}
	}
	return fold(results)
}

func (c check) run(r *Report) Result {
	result := Result{Name: c.name, What: c.what}
	found := c.find(r)
	for _, f := range append(found, failingDuties(r, c.name, found)...) {
		if f.Check = c.name; f.warning {
			result.Warnings = append(result.Warnings, f)
		} else {
			result.Faults = append(result.Faults, f)
		}
	}
	if c.unchecked != nil && len(result.Faults) == 0 {
		result.Unchecked = c.unchecked(r)
	}
	return result
}
