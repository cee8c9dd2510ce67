// Package metrics serves a node's Prometheus metrics and its liveness and readiness checks.
package metrics

import (
	"context"
	"strings"
	"time"

	"github.com/prometheus/client_golang/prometheus"

	"everpage/cmd/node/internal/duty"
	"everpage/cmd/node/internal/follow"
	"everpage/cmd/node/internal/rpc"
	"everpage/wal/disk"
)

// Options are the parts of a node that are looked at.
type Options struct {
	Home     *rpc.Services // of the default source
	Reads    *Reads
	Profiles bool // /debug/pprof answers, too
}

// collector reads the node's state when it is scraped. A metric about a source has the label "source", except that of the
// default source: its series are those of releases that had no others.
type collector struct {
	home            *rpc.Services
	plain, labelled map[string]*prometheus.Desc // without and with the label "source"
}

// help has every metric of the collector. Names that were released stay.
var help = map[string]string{
	"everpage_primary_lsn_bytes":      "End of the primary's WAL, as the primary last reported it.",
	"everpage_received_lsn_bytes":     "End of the WAL received.",
	"everpage_durable_lsn_bytes":      "End of the WAL fsynced and acknowledged.",
	"everpage_readable_lsn_bytes":     "LSN up to which pages can be read.",
	"everpage_stored_lsn_bytes":       "LSN up to which versions are durable in the page store.",
	"everpage_wal_records_total":      "WAL records ingested since the node started.",
	"everpage_store_bytes":            "Size of the page store on disk.",
	"everpage_run_bytes":              "Bytes of page versions in memory that have not been flushed to a table.",
	"everpage_flushes_total":          "Memtables flushed to tables.",
	"everpage_chain_images_total":     "Page images added to limit the length of delta chains.",
	"everpage_block_cache_hits_total": "Hits in the page store's block cache.",
	"everpage_block_cache_miss_total": "Misses in the page store's block cache.",
	"everpage_unredone_records_total": "WAL records that this release could not redo, since the node started.",
	"everpage_skipped_commands_total": "Commands in the cluster's Raft log that no node could apply, since the node started.",
	"everpage_client_connections":     "Open connections from clients and other nodes.",
	"everpage_client_streams":         "Open requests and streams of clients and other nodes.",
	"everpage_client_bytes":           "Bytes of responses being prepared or waiting to be read by a client.",

	"everpage_destructive_transactions_total": "Transactions of the primary that dropped, truncated or changed many rows, by kind, since the node started.",

	"everpage_unusual_destructive_transactions_total": "Destructive transactions that were not found to be routine, by kind, since the node started.",
	"everpage_unjudged_destructive_transactions":      "Destructive transactions that have not yet been compared with routine.",

	"everpage_source_running":  "1 while a named source runs on this node; 0 while it starts, has stopped or does not respond.",
	"everpage_source_hosts_up": "Nodes that host a named source and are reachable from this node. All nodes report it.",

	"everpage_attached":         "1 while a primary is attached.",
	"everpage_following":        "1 while WAL streams from the primary.",
	"everpage_leader":           "1 on the cluster's leader.",
	"everpage_cluster_followed": "1 while this node applies the cluster's Raft log; 0 if the log requires a newer release.",

	"everpage_standby_lag_bytes":      "WAL that a followed standby is known not to have received; 0 for a primary.",
	"everpage_standby_silent_seconds": "Time since a followed standby or an import last received anything. Absent for a primary.",

	"everpage_slot_retained_bytes": "WAL that the primary retains for a replication slot of this node.",
	"everpage_slot_safe_bytes":     "WAL that the primary can still write before the slot is invalidated. Absent without max_slot_wal_keep_size.",
	"everpage_slots_lost":          "Replication slots of this node that are missing or invalidated on the primary.",

	"everpage_archive_lag_bytes":   "WAL that is durable on this node but not yet archived in the object store. Leader only.",
	"everpage_archive_lag_seconds": "Age of the oldest commit not yet archived in the object store. Leader only.",
	"everpage_backup_lag_bytes":    "WAL whose page changes are not yet backed up in the object store.",
	"everpage_backup_lag_seconds":  "Age of the oldest commit whose page changes are not yet backed up in the object store. It normally rises to --backup-every.",

	"everpage_backup_stalled_seconds": "Time for which a backup stage (wal, slot or pages) has had pending work and made no progress.",
	"everpage_object_store_problems":  "Missing capabilities and unsafe settings of the object store; everpage doctor lists them.",
	"everpage_password_exposed":       "1 while a password found in the object store is not known to have been changed.",

	"everpage_duty_fault":                     "1 while a background duty has a failure that everpage doctor reports as a fault.",
	"everpage_duty_failing_seconds":           "Time for which a background duty has been failing; 0 if its last attempt succeeded.",
	"everpage_duty_success_timestamp_seconds": "Unix time of a background duty's last success. Absent if none is known.",

	"everpage_primary_lock_held":             "1 while an agent of everpage primary has the primary lock. Absent unless that command is in use.",
	"everpage_primary_spares":                "Spares of everpage primary that could take over. Absent unless that command is in use.",
	"everpage_primary_failover_refused":      "1 while an unattended take-over would be refused. Absent unless everpage primary is in use.",
	"everpage_primary_failover_time_seconds": "Time of the last failover of everpage primary, since 1970. Absent if there was none.",
	"everpage_primary_failover_suspended":    "1 while an operator has suspended failover. Absent unless everpage primary is in use.",

	"everpage_primary_unplanned_failover_time_seconds": "Time of the last failover of everpage primary, since 1970. Absent if that followed a clean shutdown.",

	"everpage_mount_remote_bytes":     "Pages of a mounted data directory that only the nodes have.",
	"everpage_mount_size_bytes":       "All pages of a mounted data directory at its creation.",
	"everpage_mount_used_bytes":       "Disk space used by a mount. Absent without --disk.",
	"everpage_mount_limit_bytes":      "The size limit of a mount. Absent without --disk.",
	"everpage_mount_silent_seconds":   "Time since a mount last reported. Present for as long as it depends on the nodes.",
	"everpage_mount_unstored_seconds": "Time for which the object store has lacked a mount's lease or history; otherwise 0.",
	"everpage_mount_failed":           "1 while a mount reports a lasting failure or pages that differ from the nodes', or has lost the history that it needs.",

	"everpage_mount_space_bytes":       "Disk space of a mount by kind. The cache fills unused space, so 85 % of the limit is normal. Absent without --disk.",
	"everpage_mount_free_bytes":        "Free space on the disk of a mount's WAL. Absent without --disk.",
	"everpage_mount_read_miss_ratio":   "Share of a mount's reads in about the last minute that waited for the nodes. Reads that the kernel serves from its cache do not count. Absent without --disk.",
	"everpage_mount_read_miss_seconds": "Mean duration of a mount's reads that waited for the nodes in about the last minute. Absent without --disk.",
	"everpage_mount_eviction_behind":   "1 for the reason why a mount's eviction is behind, and 0 for the others. Absent without --disk.",

	"everpage_nodes":                "Nodes in the cluster.",
	"everpage_nodes_away":           "Nodes that are unreachable from this node.",
	"everpage_missing_replicas":     "Missing shard replicas, summed over all shards.",
	"everpage_damaged_relations":    "Relations with unreadable pages; everpage info lists them.",
	"everpage_damaged_pages":        "Unreadable pages in this node's shards.",
	"everpage_corrupt_shards":       "Corrupt shards on this node's disk. They are fetched again from another replica or the object store.",
	"everpage_repaired_reads_total": "Reads that found corrupt data and were served from another replica or the object store, since the node started.",

	"everpage_verified_timestamp_seconds": "Unix time of the last successful everpage verify on this node. Absent if there was none.",

	"everpage_proof_timestamp_seconds": "Unix time at which the last successful everpage prove started. Absent if there was none.",
	"everpage_proof_failed":            "1 if the latest everpage prove failed. Absent if it has never run.",
	"everpage_proof_duration_seconds":  "Duration of the latest everpage prove.",

	"everpage_certificate_expires_timestamp_seconds": "Unix time at which the next client certificate expires. Absent if none is valid.",

	"everpage_local_history_start_lsn_bytes": "LSN from which on the node has the history on its disk. Absent without an object store.",

	"everpage_disk_free_bytes":   "Free space on the disk of the data directory.",
	"everpage_disk_budget_bytes": "The node's disk budget. Absent without a budget.",
	"everpage_disk_used_bytes":   "Disk space used by the node. Absent without a budget.",
	"everpage_write_failed":      "1 while writes to the page store fail.",
}

func newCollector(home *rpc.Services) *collector {
	c := &collector{home, map[string]*prometheus.Desc{}, map[string]*prometheus.Desc{}}
	for name, text := range help {
		var labels []string
		switch name {
		case "everpage_slot_retained_bytes", "everpage_slot_safe_bytes":
			labels = []string{"slot"}
		case "everpage_destructive_transactions_total", "everpage_unusual_destructive_transactions_total":
			labels = []string{"kind"}
		case "everpage_backup_stalled_seconds":
			labels = []string{"stage"}
		case "everpage_duty_fault", "everpage_duty_failing_seconds", "everpage_duty_success_timestamp_seconds":
			labels = []string{"duty"}
		}
		if strings.HasPrefix(name, "everpage_mount_") {
			labels = mountLabels(name)
		}
		c.plain[name] = prometheus.NewDesc(name, text, labels, nil)
		c.labelled[name] = prometheus.NewDesc(name, text, append(labels, "source"), nil)
	}
	return c
}

// Describe implements prometheus.Collector. It describes nothing, because only an unchecked collector may report one
// metric with two sets of labels.
func (c *collector) Describe(chan<- *prometheus.Desc) {}

// scrape gathers the metrics of the node, or of one source.
type scrape struct {
	*collector
	source  string // the label's value; empty for the node and for the default source
	metrics []prometheus.Metric
}

func (s *scrape) add(name string, kind prometheus.ValueType, v float64, labels ...string) {
	desc := s.plain[name]
	if s.source != "" {
		desc, labels = s.labelled[name], append(labels, s.source)
	}
	s.metrics = append(s.metrics, prometheus.MustNewConstMetric(desc, kind, v, labels...))
}

func (s *scrape) gauge(name string, v float64, labels ...string) {
	s.add(name, prometheus.GaugeValue, v, labels...)
}

func (s *scrape) counter(name string, v float64) { s.add(name, prometheus.CounterValue, v) }

func (s *scrape) flag(name string, on bool, labels ...string) {
	v := 0.0
	if on {
		v = 1
	}
	s.gauge(name, v, labels...)
}

func (s *scrape) send(ch chan<- prometheus.Metric) {
	for _, m := range s.metrics {
		ch <- m
	}
}

// sourceWait is how long a scrape waits for a named source. Prometheus waits for 10 seconds by default.
const sourceWait = 3 * time.Second

// Collect implements prometheus.Collector.
func (c *collector) Collect(ch chan<- prometheus.Metric) {
	node := &scrape{collector: c}
	node.node(c.home.Parts())
	node.send(ch)
	c.scrapeSource(c.home).send(ch)

	home := c.home.Parts()
	named := home.Server.Hosted()[1:]
	ctx, cancel := context.WithTimeout(context.Background(), sourceWait)
	defer cancel()
	scraped := rpc.Inspect(ctx, named, c.scrapeSource)
	for _, source := range home.Cluster.State().Sources {
		if source.Removed > 0 {
			continue
		}
		s, up := &scrape{collector: c, source: source.Name}, 0
		for _, h := range source.Hosts {
			if alive, _ := home.Cluster.Alive(h.Node); alive {
				up++
			}
		}
		s.gauge("everpage_source_hosts_up", float64(up))
		if source.Host(home.Cluster.ID()) != nil {
			s.flag("everpage_source_running", scraped[source.Name] != nil)
		}
		s.send(ch)
		if own := scraped[source.Name]; own != nil {
			own.send(ch)
		}
	}
}

func (c *collector) scrapeSource(services *rpc.Services) *scrape {
	parts := services.Parts()
	s := &scrape{collector: c, source: parts.Cluster.State().Source.Name}
	s.following(parts.Follower)
	if parts.Accidents != nil {
		s.gauge("everpage_unjudged_destructive_transactions", float64(parts.Accidents.Pending()))
		for kind, n := range parts.Accidents.Counts() {
			s.add("everpage_unusual_destructive_transactions_total", prometheus.CounterValue, float64(n), kind)
		}
	}
	var lag uint64
	if standby := parts.Latest.Standby(); standby != nil {
		lag = standby.Lag()
		s.gauge("everpage_standby_silent_seconds", time.Since(standby.Heard).Seconds())
	}
	s.gauge("everpage_standby_lag_bytes", float64(lag))
	s.store(parts)
	s.history(services)
	s.duties(services.Duties())
	s.objectStore(services)
	s.mounts(services)
	s.agents(services)
	return s
}

// node adds the metrics that all sources share.
func (s *scrape) node(home rpc.Options) {
	clients := home.Server.Clients()
	s.gauge("everpage_client_connections", float64(clients.Conns))
	s.gauge("everpage_client_streams", float64(clients.Streams))
	s.gauge("everpage_client_bytes", float64(clients.Bytes))
	st := home.Store.Stats()
	s.counter("everpage_block_cache_hits_total", float64(st.CacheHits))
	s.counter("everpage_block_cache_miss_total", float64(st.CacheMisses))
	if free, err := disk.Free(home.Data); err == nil {
		s.gauge("everpage_disk_free_bytes", float64(free))
	}
	if home.Cache != nil {
		b := home.Cache.Status()
		s.gauge("everpage_disk_budget_bytes", float64(b.Budget))
		s.gauge("everpage_disk_used_bytes", float64(b.Used))
	}
	c := home.Cluster
	if at := c.State().NextExpiry(time.Now()); !at.IsZero() {
		s.gauge("everpage_certificate_expires_timestamp_seconds", float64(at.Unix()))
	}
	s.flag("everpage_cluster_followed", c.Err() == nil)
	s.flag("everpage_leader", c.IsLeader())
	s.counter("everpage_skipped_commands_total", float64(c.Skipped().Commands))
	nodes, away := c.State().Nodes, 0
	for _, n := range nodes {
		if alive, _ := c.Alive(n.ID); !alive {
			away++
		}
	}
	s.gauge("everpage_nodes", float64(len(nodes)))
	s.gauge("everpage_nodes_away", float64(away))
}

func (s *scrape) following(follower *follow.Follower) {
	f := follower.Status()
	s.gauge("everpage_primary_lsn_bytes", float64(f.PrimaryEnd))
	s.gauge("everpage_received_lsn_bytes", float64(f.Received))
	s.gauge("everpage_durable_lsn_bytes", float64(f.Durable))
	s.gauge("everpage_readable_lsn_bytes", float64(f.Readable))
	s.gauge("everpage_stored_lsn_bytes", float64(f.Stored))
	s.counter("everpage_wal_records_total", float64(f.Records))
	s.flag("everpage_following", f.State == follow.StateStreaming)
	s.flag("everpage_attached", f.State != follow.StateDetached)
	for kind, n := range follower.Losses() {
		s.add("everpage_destructive_transactions_total", prometheus.CounterValue, float64(n), kind)
	}
	unredone := uint64(0)
	for _, t := range follower.Unredone() {
		unredone += t.Count
	}
	s.counter("everpage_unredone_records_total", float64(unredone))
	slots := follower.Slots.Last()
	lost := len(slots.Missing)
	for _, slot := range slots.Slots {
		if slot.Lost() {
			lost++
		}
		s.gauge("everpage_slot_retained_bytes", float64(slot.Retained), slot.Name)
		if slot.SafeWALSize >= 0 {
			s.gauge("everpage_slot_safe_bytes", float64(slot.SafeWALSize), slot.Name)
		}
	}
	s.gauge("everpage_slots_lost", float64(lost))
}

func (s *scrape) store(parts rpc.Options) {
	st := parts.Store.Stats()
	s.gauge("everpage_store_bytes", float64(st.DiskBytes))
	s.gauge("everpage_run_bytes", float64(st.MemtableBytes))
	s.counter("everpage_flushes_total", float64(st.Flushes))
	s.counter("everpage_chain_images_total", float64(st.Images))
	s.counter("everpage_repaired_reads_total", float64(st.Repaired))
	s.flag("everpage_write_failed", st.WriteErr != nil)
	s.gauge("everpage_corrupt_shards", float64(parts.Store.CorruptCount()))
	relations, pages := parts.Damage.Found().Relations, 0
	for _, r := range relations {
		pages += r.Pages
	}
	s.gauge("everpage_damaged_relations", float64(len(relations)))
	s.gauge("everpage_damaged_pages", float64(pages))
	if parts.Trimmer != nil {
		s.gauge("everpage_local_history_start_lsn_bytes", float64(parts.Trimmer.Status().Start))
	}
}

func (s *scrape) history(services *rpc.Services) {
	state := services.Parts().Cluster.State()
	if at := duty.Verification(services.Parts().Data).LastSuccess; !at.IsZero() {
		s.gauge("everpage_verified_timestamp_seconds", float64(at.Unix()))
	}
	if p := state.LastSuccess(); p != nil {
		s.gauge("everpage_proof_timestamp_seconds", float64(p.Began)/1e6)
	}
	if p := state.LastProof(); p != nil {
		s.flag("everpage_proof_failed", p.Failure != "")
		s.gauge("everpage_proof_duration_seconds", p.Took.Seconds())
	}
	s.gauge("everpage_missing_replicas", float64(services.Replicas().Missing))
	lag := services.Lag(state.MainBranch())
	if lag.Archived {
		s.gauge("everpage_archive_lag_bytes", float64(lag.ArchiveBytes))
		s.gauge("everpage_archive_lag_seconds", lag.ArchiveSeconds)
	}
	if lag.BackedUp {
		s.gauge("everpage_backup_lag_bytes", float64(lag.BackupBytes))
		s.gauge("everpage_backup_lag_seconds", lag.BackupSeconds)
	}
}

// duties adds the worst state of each kind of duty. Subjects are not labels, because there may be thousands of branches.
func (s *scrape) duties(list []duty.State) {
	worst := map[duty.Kind]duty.State{}
	for _, d := range list {
		w, known := worst[d.Kind]
		if !known || d.Err != nil && (w.Err == nil || d.FailingFor > w.FailingFor) || w.Err == nil && d.LastSuccess.After(w.LastSuccess) {
			worst[d.Kind] = d
		}
	}
	for kind, d := range worst {
		s.flag("everpage_duty_fault", d.Fault(), string(kind))
		s.gauge("everpage_duty_failing_seconds", d.FailingFor.Seconds(), string(kind))
		if !d.LastSuccess.IsZero() {
			s.gauge("everpage_duty_success_timestamp_seconds", float64(d.LastSuccess.Unix()), string(kind))
		}
	}
}

func (s *scrape) objectStore(services *rpc.Services) {
	h := services.StoreHealth()
	if h == nil {
		return
	}
	stalled := map[string]float64{"wal": 0, "slot": 0, "pages": 0}
	for _, stall := range h.Stalls {
		stalled[stall.Stage] = stall.Seconds
	}
	for stage, seconds := range stalled {
		s.gauge("everpage_backup_stalled_seconds", seconds, stage)
	}
	problems := 0
	for _, p := range h.Problems {
		if !p.Warning {
			problems++
		}
	}
	s.gauge("everpage_object_store_problems", float64(problems))
	s.flag("everpage_password_exposed", h.ExposedSecret != nil)
}
