package sim

// This file lists the events of scripts. NODES is a comma-separated list of node1 to node7, leader, follower and all, or
// member for one that is in the quorum of "everpage primary".
// AGENTS is one of agent1 and so on, holder, spares and agents. HOSTS may have both kinds, primary and client.
// An event that concerns a source takes source=NAME.
//
// An event that does not apply, such as stopping a stopped node, does nothing. Lines can therefore be deleted from a
// script to shorten it.

// faults break something. They last until they are reverted, or until heal.
var faults = map[string]func(*world, *arguments){
	"stop":      eachMachine((*machine).stop),     // NODES: an orderly shutdown
	"kill":      eachMachine((*machine).kill),     // NODES: as by kill -9; the peers' connections are reset
	"crash":     eachMachine((*machine).crash),    // NODES: like kill, but the machine falls silent
	"lose-disk": eachMachine((*machine).loseDisk), // NODES: crash, and lose the data directory
	"set-back":  (*world).setBack,                 // NODES: kill, and restart from the last snapshot
	"recover":   (*world).recoverEvent,            // lose all nodes, and start node1 with --recover

	"damage-spool": (*world).damageSpool,             // NODES [how=truncate|corrupt|delete]: kill, and lose the newest WAL
	"fill-disk":    eachMachine((*machine).fillDisk), // NODES: they cannot store the WAL of "everpage primary"

	"start-empty":     (*world).startEmpty,     // NODE: lose-disk, then run it for a while without --join
	"second-instance": (*world).secondInstance, // run a copy of the only node beside it, until that exits

	"partition": (*world).partition, // HOSTS HOSTS: no traffic between the first and the others
	"block":     (*world).block,     // HOSTS HOSTS: none from the first to the second
	"delay":     (*world).delay,     // HOSTS HOSTS by=DURATION: in that direction
	"reset":     (*world).reset,     // HOSTS: break their connections

	"store":          (*world).breakStore,   // NODES MODE: one of storeModes
	"fill-store":     (*world).fillStore,    // it has no more space than it uses now
	"set-store-back": (*world).setStoreBack, // to its last snapshot

	"wrong-store": (*world).giveWrongStore, // NODES KIND: restart with a copy of the store, an empty one, or none
	"move-store":  (*world).moveStore,      // NODES: restart all with a copy, except that these keep the old store

	"recover-from-copy": (*world).recoverFromCopy,

	"lose-objects":    (*world).loseObjects,    // PREFIX: until verify repairs them
	"corrupt-objects": (*world).corruptObjects, // PREFIX: likewise
	"damage-object":   (*world).damageObject,   // [lose] [largest] PREFIX: likewise, but only one
	"lose-newest-wal": (*world).loseNewestWAL,  // likewise
	"slow-layers":     (*world).slowLayers,     // each takes minutes to upload

	"stop-primary": (*world).stopPrimary,
	"failover":     (*world).failover,  // [lost=COMMITS]: the new primary has no slots
	"drop-slots":   (*world).dropSlots, // [invalidate]

	"return-old-primary": (*world).returnOldPrimary, // [promoted]: the one that the last successor has replaced

	"stop-agent":   eachAgent((*agentHost).terminate),   // AGENTS: SIGTERM
	"kill-agent":   eachAgent((*agentHost).kill),        // AGENTS: kill -9, with the server
	"crash-agent":  eachAgent((*agentHost).crash),       // AGENTS: like kill-agent, but the machine falls silent
	"lose-agent":   eachAgent((*agentHost).loseDisk),    // AGENTS: crash-agent, and lose the directories
	"crash-server": eachAgent((*agentHost).crashServer), // AGENTS
	"freeze":       eachAgent((*agentHost).freeze),      // AGENTS
	"drift":        (*world).drift,                      // AGENTS by=PERCENT: a slow clock, which pauses the server late

	// A STEP is one of check, write, start, deliver, retire and remove.
	"hang": (*world).hangPart, // AGENTS server|mount|disk|STEP [killable]: a killable disk lets killed processes exit
	"slow": (*world).slowStep, // AGENTS STEP by=DURATION

	"drop-slot-of": (*world).dropSlotOf,               // NODE
	"readdress":    eachMachine((*machine).readdress), // NODES that are stopped
}

// steps drive the simulation, revert faults, or check something. They print nothing.
var steps = map[string]func(*world, *arguments){
	"cluster": (*world).found,       // [nodes=3] [replicas=COUNT] [no-store] [tls], and the other options in cluster.go
	"attach":  (*world).attachEvent, // NAME: a further source
	"wait":    (*world).wait,        // DURATION

	"start":          eachMachine((*machine).start),        // NODES
	"join":           eachMachine((*machine).enlarge),      // NODES that are not members, with empty disks
	"snapshot":       eachMachine((*machine).takeSnapshot), // NODES
	"snapshot-store": (*world).snapshotStore,
	"await-store":    (*world).awaitStore, // OPERATION TEXT: until a request for a name with TEXT begins, or for a minute
	"await-log":      (*world).awaitLog,   // TEXT, with + for a space: until it is logged, or for a minute
	"mend-network":   func(w *world, _ *arguments) { w.network.Heal() },
	"right-store":    eachMachine((*machine).giveRightStore), // NODES: reverts wrong-store
	"mend-store":     func(w *world, _ *arguments) { w.mendStore() },

	"start-primary": (*world).startPrimary,
	"commit":        (*world).commit, // COUNT: at once
	"rush":          (*world).rush,   // commits in quick succession, so that the next event finds the nodes in a batch
	"idle":          (*world).idle,   // the primary commits nothing by itself, until busy
	"busy":          (*world).busy,
	"switch-wal":    (*world).switchWAL,
	"checkpoint":    (*world).checkpoint,  // the primary removes the WAL that no slot holds, as it does every 5 minutes
	"synchronous":   (*world).synchronous, // QUORUM NAMES

	"manage":       (*world).manage, // [agents=2]: hand the primary over to "everpage primary"
	"mend-agents":  func(_ *world, a *arguments) { a.managed().restart() },
	"await-commit": (*world).awaitCommit, // DURATION
	"await-spares": (*world).awaitSpares,
	"protect":      (*world).protect, // the holder's server must neither end nor be fenced, until unprotect
	"unprotect":    (*world).unprotect,
	"free-disk":    eachMachine((*machine).freeDisk), // NODES: reverts fill-disk

	"heal":          func(w *world, _ *arguments) { w.heal() },
	"drill":         func(w *world, _ *arguments) { w.drill() },
	"check-reads":   func(w *world, _ *arguments) { w.checkOwed() },
	"check-data":    func(w *world, _ *arguments) { w.checkStoredData() },
	"check-horizon": (*world).checkHorizon, // DURATION
	"check-expiry":  (*world).checkExpiry,

	"check-wal":      (*world).checkWAL,
	"check-anywhere": (*world).checkAnywhere,
	"check-daily":    (*world).checkDaily,
	"await-dropped":  (*world).awaitDropped, // LINEAGE
	"await-purged":   (*world).awaitPurged,
	"await-trimmed":  (*world).awaitTrimmed,

	"rsync-list":   (*world).listForRsync, // DIRECTORY
	"rsync-finish": (*world).finishRsync,

	"copy":       (*world).startCopy, // [prune] [commands=COUNT] [store=MODE] [kill-at=TEXT] [kill-after=WRITES]: in the background
	"check-copy": (*world).checkCopy,

	"check-verdicts": func(w *world, a *arguments) { w.checkVerdicts(a) },
	"check-traffic":  (*world).checkTraffic,

	"write-branch": (*world).writeBranch, // NAME COMMITS
	"check-branch": (*world).checkBranch, // NAME

	"fill-segments": (*world).fillSegments, // COUNT
	"read-steadily": (*world).readSteadily, // DURATION, which the script must outlast
	"read-next":     (*world).readNext,     // NODE
	"check-node":    (*world).checkNode,    // NODE
	"check-backup":  (*world).checkBackup,  // NODE
	"check-hold":    (*world).checkHold,

	"stop-client":        func(_ *world, a *arguments) { a.source().stopClient() }, // its reads end batches
	"read-fresh":         (*world).readFresh,
	"read-monotonically": (*world).readMonotonically, // DURATION, which the script must outlast
}

// commands are those of an operator. They may fail.
var commands = map[string]func(*world, *arguments) error{
	"drain":      (*world).drain,     // NODE [undo]
	"remove":     (*world).remove,    // NODE [force]
	"replicas":   (*world).replicas,  // COUNT
	"move-shard": (*world).moveShard, // SHARD NODE: in place of its first replica
	"retention":  (*world).retain,    // DURATION
	"keep":       (*world).keep,      // NAME: the newest commit that was readable
	"unkeep":     (*world).unkeep,    // NAME
	"lease":      (*world).lease,     // DURATION [moment]: of the same commit as keep
	"backup":     (*world).backup,
	"gc":         (*world).collect,

	"record-copy": (*world).recordCopy, // MAX-AGE [other-store] [damaged]
	"forget-copy": (*world).forgetCopy,

	"keep-daily": (*world).keepDaily, // COUNT
	"mount":      (*world).mount,     // NAME: of the same commit as keep
	"unmount":    (*world).unmount,   // NAME

	"detach":            (*world).detach,
	"reattach":          (*world).reattach,        // [new-history]
	"drop-history":      (*world).dropHistory,     // LINEAGE [undo]
	"remove-source":     (*world).removeSource,    // [undo]
	"force-new-cluster": (*world).forceNewCluster, // NODE

	"take-over":       (*world).takeOver,       // NAME [target] [advertise] [via=NODES] [background]: the target is the same commit as keep
	"start-successor": (*world).startSuccessor, // NAME [address=new|same|both]: and attach it, unless the address is the same
	"give-back":       (*world).giveBack,       // NAME [via=NODES] [background]

	"fail-over": (*world).orderFailover,   // [force] [target] [to=AGENT|spare]: the target is the same commit as keep
	"suspend":   (*world).suspendFailover, // [undo]
	"resume":    (*world).confirmRecovery, // without the machines that have not reported to recovered nodes

	"issue":  (*world).issue,  // NAME ROLE: a certificate
	"revoke": (*world).revoke, // NAME
	"rotate": (*world).rotate, // [authority]

	"branch":       (*world).createBranch, // NAME: at the same commit as keep
	"sleep-branch": (*world).sleepBranch,  // NAME
	"reset-branch": (*world).resetBranch,  // NAME

	"hand-over":       (*world).handOver,       // NODE NODE: one shard from the first to the second
	"remove-together": (*world).removeTogether, // NODES
	"spread-shard":    (*world).spreadShard,    // SHARD
	"attach-wait":     (*world).attachAndWait,  // NODE [new-history]
}

// queries print a state, for scripts to compare.
var queries = map[string]func(*world, *arguments) []string{
	"doctor":   (*world).printDoctor, // [faults]: with their texts
	"members":  (*world).printMembers,
	"lineages": (*world).printLineages,
	"slots":    (*world).printSlots,

	"copied":   (*world).printCopy,     // [details]: waits for the outcome of copy
	"verdicts": (*world).checkVerdicts, // of backup copy, verify and doctor

	"sources":  (*world).printSources,
	"pins":     (*world).printPins,
	"latest":   (*world).printLatest,
	"verify":   (*world).printVerify,
	"scan":     (*world).printScan,     // LINEAGE
	"access":   (*world).printAccess,   // CERTIFICATE NODE
	"probes":   (*world).printProbes,   // NODE
	"metrics":  (*world).printMetrics,  // NODE NAMES: without their prefix
	"readable": (*world).printReadable, // NODE

	"backups":        (*world).printBackups,    // NODE [end]
	"refills":        (*world).printRefills,    // NODE
	"leads":          (*world).printLeads,      // NODE
	"archive-lag":    (*world).printArchiveLag, // NODE
	"reports":        (*world).printReports,    // NODE
	"archive":        (*world).printArchive,
	"holes":          (*world).printHoles,
	"show-retention": (*world).printRetention,
	"requests":       (*world).printRequests, // DURATION
	"streams":        (*world).printStreams,
	"feeders":        (*world).printFeeders, // [NODES]: the feeders of these, or else a count of all
	"ack-delay":      (*world).printDelay,
	"take-overs":     (*world).printTakeOvers,
	"agents":         (*world).printAgents,
	"holder":         (*world).printHolder,
	"refusal":        (*world).printRefusal,
	"quorum":         (*world).printQuorum,
	"warnings":       (*world).printWarnings,
}

func eachMachine(action func(*machine)) func(*world, *arguments) {
	return func(_ *world, a *arguments) {
		for _, m := range a.machines() {
			action(m)
		}
	}
}
