package sim

// This file has the events that concern all nodes at once.

import (
	"fmt"
	"slices"
	"strings"
	"time"

	"everpage/cluster/pki"
	"everpage/cmd/node"
	"everpage/pageapi"
)

// found starts the nodes and attaches the default source. Its options are nodes, commit-every, no-store, tls, zones,
// before-midnight (when the script begins), and some fields of node.Config. Sizes are in MB.
func (w *world) found(a *arguments) {
	approachMidnight(a.duration(a.option("before-midnight", "0s")))
	w.size = a.number(a.option("nodes", "3"))
	if w.size < 1 {
		w.failf("a cluster has at least one node")
	}
	w.commitEvery = a.duration(a.option("commit-every", "2s"))
	w.pace.Store(int64(w.commitEvery))
	w.branches = map[string]*branch{}
	w.certificates = map[string]*pki.Credentials{}
	w.settings = node.Defaults()
	w.settings.Insecure = !a.flag("tls")
	w.isInsecure = w.settings.Insecure
	w.settings.Shards = uint32(a.number(a.option("shards", "4")))
	w.settings.Replicas = a.number(a.option("replicas", "0"))
	w.unreplicated = w.settings.Replicas == 1
	w.settings.Direct = a.number(a.option("direct", "0"))
	w.settings.SpoolKeep = uint64(a.number(a.option("wal-keep-size", "0"))) << 20
	w.settings.DiskBudget = uint64(a.number(a.option("disk-budget", "0"))) << 20
	w.settings.LocalHistory = a.duration(a.option("local-history", "0s"))
	w.settings.DroppedHour = a.duration(a.option("dropped-hour", "0s"))
	w.settings.ArchiveEvery = a.duration(a.option("archive-every", "0s"))
	w.settings.BackupEvery = a.duration(a.option("backup-every", "0s"))
	w.settings.GCGrace = a.duration(a.option("gc-grace", "0s"))
	w.settings.DeadAfter = a.duration(a.option("dead-after", "0s"))
	w.settings.SlotGrace = a.duration(a.option("slot-grace", "0s"))
	if !a.flag("no-store") {
		w.settings.Store = "memory"
		w.bucket = newBucket()
	}
	zones := strings.Split(a.option("zones", ""), ",") // assigned to the nodes in turn
	for i := 1; i <= max(w.size, maxNodes); i++ {
		m := &machine{w: w, name: fmt.Sprint("node", i), ip: fmt.Sprint("127.77.0.", i), bucket: w.bucket}
		m.zone = zones[(i-1)%len(zones)]
		w.network.Host(m.ip)
		w.machines = append(w.machines, m)
	}
	w.machines[0].launch(w.settings)
	w.makeToken()
	for _, m := range w.machines[:w.size] {
		m.join()
		m.awaitUp()
	}
	w.attach(pageapi.DefaultSource)
}

// wait lets time pass. In a long wait the primaries commit less often, so that their recording lasts.
func (w *world) wait(a *arguments) {
	const mostCommits = 60
	duration := a.duration(a.next())
	w.pace.Store(int64(max(w.commitEvery, duration/mostCommits)))
	time.Sleep(duration)
	w.pace.Store(int64(w.commitEvery))
}

func (w *world) setBack(a *arguments) {
	machines := slices.DeleteFunc(a.machines(), func(m *machine) bool { return m.current() == vacant || m.snapshot == "" })
	if len(machines) == len(w.machinesIn(running, stopped)) {
		w.forgetCluster(true) // heal starts the clients again
		w.allSetBack.Store(true)
	} else if len(machines) > 0 && w.unreplicated {
		w.diskLost = true // it may have had the only replica of a shard
	}
	for _, m := range machines {
		m.restoreSnapshot()
	}
	for _, m := range machines {
		m.start()
	}
}

// isOutdated reports whether an error is the rightful refusal to run on disks that were all set back.
func (w *world) isOutdated(err error) bool {
	return w.allSetBack.Load() && err != nil && strings.Contains(err.Error(), "the object store is newer than this cluster's state")
}

// forgetCluster reduces the promises to those of the object store. It stops the clients, because the numbers of recent
// lineages may get another meaning.
func (w *world) forgetCluster(setBack bool) {
	for _, s := range w.sources {
		s.forgetTakeOvers(setBack)
		s.stopClient()
		s.ledger.loseCluster()
		s.managed.allowRefusal()
	}
}

func (w *world) recoverEvent(*arguments) { w.recoverCluster() }

// recoverCluster replaces all nodes by one that is recovered from the object store. The store's faults last for the first
// minute of the recovery.
func (w *world) recoverCluster() {
	w.requireBucket()
	for _, m := range w.machines {
		m.loseDisk()
		m.state = vacant
		w.network.Host(m.ip)
	}
	w.diskLost = false
	w.forgetCluster(false)
	for _, s := range w.sources {
		s.managed.noteRecovery()
	}
	w.allSetBack.Store(false)
	cfg := w.settings
	cfg.Recover = true
	w.recovered = true
	w.machines[0].launch(cfg)
	mending := time.AfterFunc(time.Minute, w.mendStore)
	defer mending.Stop()
	w.machines[0].awaitUp()
	// An operator who cannot reach the node gets no join token, and has to mend the network.
	reconnecting := time.AfterFunc(healLimit/2, w.network.Heal)
	defer reconnecting.Stop()
	w.makeToken()
	for _, s := range w.sources {
		s.startClient()
	}
}
