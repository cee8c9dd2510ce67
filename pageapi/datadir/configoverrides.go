package datadir

import (
	"bytes"
	"context"
	"fmt"
	"maps"
	"path"
	"slices"
	"strconv"
	"strings"

	"everpage/cluster/mountmode"
	"everpage/wal/pg"
)

// Override is a setting that a copy gets in place of its source's, and the reason.
type Override struct{ Name, Value, Reason string }

// requested returns the overrides of Options.Overrides.
func (b *builder) requested(r *confReader) []Override {
	if b.o.Overrides == nil {
		return nil
	}
	out := b.o.Overrides(r.settings)
	for _, o := range out {
		r.settings[o.Name] = o.Value
	}
	return out
}

// overrides returns the settings that postgresql.auto.conf ends with. Of two with one name the later counts.
func (b *builder) overrides(ctx context.Context, r *confReader) []Override {
	k := b.parameters()
	serving := b.o.InPlace || b.o.Standby != nil
	out := slices.Concat(b.pins(r, &k), r.fit(&k, serving))
	if b.o.Mode != mountmode.Disposable { // nobody would notice that TLS is off
		out = append(out, r.tls()...)
	}
	out = append(out, b.locales(r)...)
	switch {
	case b.o.Standby != nil:
		out = append(out, r.standbyIsolation()...)
	case !b.o.InPlace:
		out = append(out, b.isolation(ctx, r, &k)...)
	}
	out = append(out, b.keepWAL(r)...)
	out = append(out, b.requested(r)...)
	out = append(out, b.crashSafety(r)...)
	return append(out, b.recoverySettings(r.settings)...)
}

// apply appends the overrides to postgresql.auto.conf, which the server reads last, and notes those that change a value.
func (r *confReader) apply(overrides []Override) {
	auto := r.files[autoConf]
	for i, o := range overrides {
		if slices.ContainsFunc(overrides[i+1:], func(later Override) bool { return later.Name == o.Name }) {
			continue
		}
		auto.Content = fmt.Appendf(endLine(auto.Content), "# Set by Everpage: %s.\n%s", strings.Join(strings.Fields(o.Reason), " "), pg.SettingLine(o.Name, o.Value))
		was, set := r.source[o.Name]
		undo := fmt.Sprintf("ALTER SYSTEM SET %s = '%s'", o.Name, strings.ReplaceAll(was, "'", "''"))
		if !set {
			was, undo = defaults[o.Name], "ALTER SYSTEM RESET "+o.Name
		}
		switch {
		case SameSetting(was, o.Value):
		case o.Name == fullPageWrites: // it must not be undone
			r.notes = append(r.notes, fmt.Sprintf("%s is 'on' in postgresql.auto.conf, unlike on the source: %s", o.Name, o.Reason))
		case o.Name == "primary_conninfo" || o.Name == "restore_command": // they may hold passwords
			r.notes = append(r.notes, fmt.Sprintf("%s differs from the source: %s", o.Name, o.Reason))
		default:
			r.notes = append(r.notes, fmt.Sprintf("%s is '%s' in postgresql.auto.conf: %s; to undo: %s", o.Name, pg.Text(o.Value), o.Reason, pg.Text(undo)))
		}
	}
}

// defaults are PostgreSQL's values for settings that a copy may override, where they are not empty and the same in all
// major versions.
var defaults = map[string]string{
	"archive_mode": "off", "hot_standby": "on", "update_process_title": "on", "listen_addresses": "localhost",
	"wal_level": "replica", "wal_log_hints": "off", "track_commit_timestamp": "off",
}

// SameSetting reports whether two values of a setting are the same but for their spelling.
func SameSetting(a, b string) bool {
	plain := func(v string) string {
		switch strings.ToLower(v) {
		case "on", "true", "yes":
			return "on"
		case "off", "false", "no":
			return "off"
		}
		return v
	}
	return plain(a) == plain(b)
}

// parameters returns pg_control with the parameters that the copy must run with. A standby replays all WAL from its
// checkpoint to the present, so it needs the larger limits of the two.
func (b *builder) parameters() pg.ControlFile {
	k := b.c.Control
	if b.o.Current != nil {
		now := &b.o.Current.Control
		k.WALLevel, k.WALLogHints, k.TrackCommitTimestamp = now.WALLevel, now.WALLogHints, now.TrackCommitTimestamp
		k.MaxConnections, k.MaxWorkerProcesses = max(k.MaxConnections, now.MaxConnections), max(k.MaxWorkerProcesses, now.MaxWorkerProcesses)
		k.MaxWALSenders, k.MaxLocksPerXact = max(k.MaxWALSenders, now.MaxWALSenders), max(k.MaxLocksPerXact, now.MaxLocksPerXact)
		k.MaxPreparedXacts = max(k.MaxPreparedXacts, now.MaxPreparedXacts)
	}
	return k
}

// pins returns the parameters that the WAL records and the files disagree with. The others are not pinned, since
// postgresql.auto.conf would hide later edits of postgresql.conf.
func (b *builder) pins(r *confReader, k *pg.ControlFile) (out []Override) {
	if b.o.Inheritance.hasConfiguration() { // the files apply, as at a restart
		return nil
	}
	const ranWith = "the WAL shows that the source ran with this, although its files say otherwise"
	level := strings.ToLower(r.settings["wal_level"])
	if level != "minimal" && level != "logical" {
		level = "replica"
	}
	levels := [...]string{pg.WALLevelMinimal: "minimal", pg.WALLevelReplica: "replica", pg.WALLevelLogical: "logical"}
	if k.WALLevel >= 0 && int(k.WALLevel) < len(levels) && levels[k.WALLevel] != level {
		out = append(out, Override{"wal_level", levels[k.WALLevel], ranWith})
	}
	onOff := func(name string, on bool) {
		if on == IsOff(r.settings[name]) {
			out = append(out, Override{name, map[bool]string{true: "on", false: "off"}[on], ranWith})
		}
	}
	onOff("wal_log_hints", k.WALLogHints)
	onOff("track_commit_timestamp", k.TrackCommitTimestamp)
	limit := func(name string, needed int32, standard int64) {
		if n := number(r.settings, name, standard); n < int64(needed) || (n > int64(needed) && b.o.Standby == nil) {
			out = append(out, Override{name, fmt.Sprint(needed), ranWith})
		}
	}
	limit("max_connections", k.MaxConnections, 100)
	limit("max_worker_processes", k.MaxWorkerProcesses, 8)
	limit("max_wal_senders", k.MaxWALSenders, 10)
	limit("max_prepared_transactions", max(k.MaxPreparedXacts, int32(len(b.c.TwoPhase))), 0)
	locks := int64(64)
	if k.Major >= 19 {
		locks = 128
	}
	limit("max_locks_per_transaction", k.MaxLocksPerXact, locks)
	origins := "max_replication_slots"
	if k.Major >= 18 {
		origins = "max_active_replication_origins"
	}
	if n := int64(len(b.c.Origins)); n > number(r.settings, origins, 10) {
		out = append(out, Override{origins, fmt.Sprint(n), "the server does not start if this is less than the number of replication origins"})
	}
	return out
}

// isolation returns the settings that keep an independent copy from acting on its source's surroundings.
func (b *builder) isolation(ctx context.Context, r *confReader, k *pg.ControlFile) []Override {
	out := []Override{
		{"archive_mode", "off", "the copy must not write to its source's archive, so archive_command and archive_library are not used"},
		{"synchronous_standby_names", "", "commits would wait forever, because the source's standbys do not connect to the copy"},
		{"primary_conninfo", "", "the copy is not a standby"},
		{"primary_slot_name", "", "the copy is not a standby"},
		{"listen_addresses", "localhost", "the source's clients must not connect to the copy"},
		{"max_logical_replication_workers", "0", "subscriptions would consume changes from the source's publishers"},
	}
	if !IsOff(r.settings["bonjour"]) {
		out = append(out, Override{"bonjour", "off", "the source's clients must not connect to the copy"})
	}
	if libraries := withWorkers(r.settings["shared_preload_libraries"]); len(libraries) > 0 && k.MaxWorkerProcesses > 0 {
		out = append(out, Override{"max_worker_processes", "0",
			fmt.Sprintf("background workers of %s could run jobs against the source or other servers (queries are not parallel either)", pg.Text(strings.Join(libraries, ", ")))})
		without := *k
		without.MaxWorkerProcesses = 0
		out = append(out, Override{"max_locks_per_transaction", fmt.Sprint(LocksPerTransaction(k, &without)), "the lock table keeps the source's size without background workers"})
	}
	if b.hasSubscriptions(ctx) {
		file, libraryPath := SubscriptionGuard(r.settings)
		r.files[file.Path] = &file
		out = append(out, Override{"dynamic_library_path", libraryPath, SubscriptionGuardReason})
	}
	return out
}

// passive are libraries that start no background worker, or one that stays within its own server.
var passive = []string{"auth_delay", "auto_explain", "passwordcheck", "pg_hint_plan", "pg_prewarm", "pg_stat_statements", "pgaudit", "plpgsql"}

// StartsWorkers reports whether a list of preloaded libraries has one that may run jobs in background workers.
func StartsWorkers(list string) bool { return len(withWorkers(list)) > 0 }

// withWorkers returns the libraries of a list that are not known to be passive.
func withWorkers(list string) (names []string) {
	for name := range strings.SplitSeq(list, ",") {
		if name = strings.Trim(strings.TrimSpace(name), `"`); name == "" {
			continue
		}
		if name = strings.TrimSuffix(path.Base(name), ".so"); !slices.Contains(passive, name) {
			names = append(names, name)
		}
	}
	return names
}

// LocksPerTransaction returns the max_locks_per_transaction with which a server that has the limits of copied gets a
// lock table at least as large as the source's. The table has that many entries for each process and each prepared
// transaction (NLOCKENTS).
func LocksPerTransaction(source, copied *pg.ControlFile) int32 {
	holders := func(k *pg.ControlFile) int64 {
		return max(1, int64(k.MaxConnections)+int64(k.MaxWorkerProcesses)+int64(k.MaxWALSenders)+int64(k.MaxPreparedXacts))
	}
	entries := int64(source.MaxLocksPerXact) * holders(source)
	return max(source.MaxLocksPerXact, int32((entries+holders(copied)-1)/holders(copied)))
}

const fullPageWrites = "full_page_writes"

// crashSafety returns what a server needs to recover from a crash, and notes what else it inherits that would
// prevent that. The source may have had the settings from its command line.
func (b *builder) crashSafety(r *confReader) []Override {
	isTurnedOff := func(name string) bool { return r.settings[name] != "" && IsOff(r.settings[name]) }
	if isTurnedOff("fsync") && (b.o.Mounted || b.o.InPlace) {
		r.notes = append(r.notes, "fsync is 'off', as on the source, so a crash of the machine or of a mount can corrupt the server; "+
			"to change that: ALTER SYSTEM SET fsync = on; SELECT pg_reload_conf();")
	}
	switch {
	case b.o.Mode == mountmode.Disposable || !isTurnedOff(fullPageWrites):
		return nil
	case b.o.Mounted:
		return []Override{{fullPageWrites, "on", "a mount can tear a page, even on a file system that cannot"}}
	}
	return []Override{{fullPageWrites, "on", "the source may not have needed it, but a crash can tear a page on most file systems"}}
}

// standbyIsolation keeps a new standby from acting on the archive.
func (r *confReader) standbyIsolation() (out []Override) {
	if strings.EqualFold(r.settings["archive_mode"], "always") {
		out = append(out, Override{"archive_mode", "on", "the standby must not write to its source's archive until it is promoted"})
	}
	return out
}

// tls switches TLS off if the server would not start with it, and notes files that stay in the source's data directory.
func (r *confReader) tls() []Override {
	if missing := r.missingTLSFiles(); len(missing) > 0 {
		why := fmt.Sprintf("a required file is missing (%s): private keys and files outside of the source's data directory are never copied; "+
			"without TLS, a hostssl line in pg_hba.conf admits nobody", pg.Text(strings.Join(missing, ", ")))
		return []Override{{"ssl", "off", why}}
	}
	for _, name := range slices.Sorted(maps.Keys(r.settings)) {
		if _, inside := r.belowData(r.settings[name]); inside && strings.HasPrefix(name, "ssl_") && !IsOff(r.settings["ssl"]) {
			r.require(fmt.Sprintf("%s is '%s', in the source's data directory: the copy does not start without that file", name, r.settings[name]))
		}
	}
	return nil
}

// locales replaces locales that this machine lacks, since no server starts with them. A copy that is to serve the
// source's clients only gets a note: another lc_monetary would change what stored amounts mean.
func (b *builder) locales(r *confReader) (out []Override) {
	for _, name := range []string{"lc_messages", "lc_monetary", "lc_numeric", "lc_time"} {
		locale := r.settings[name]
		switch {
		case locale == "" || b.o.LocaleExists == nil || b.o.LocaleExists(locale):
		case b.o.InPlace || b.o.Standby != nil:
			r.require(fmt.Sprintf("%s is '%s', a locale that this machine lacks: install it, or the server does not start here", name, locale))
		default:
			out = append(out, Override{name, "C", fmt.Sprintf("this machine lacks the locale %q", locale)})
		}
	}
	return out
}

// noteReportedSection names the settings that postgresql.auto.conf has only because the source's files could not be read.
func (r *confReader) noteReportedSection() {
	_, section, _ := bytes.Cut(r.files[autoConf].Content, []byte(pg.ReportedSection))
	var names []string
	for line := range strings.Lines(string(section)) {
		if name, _, ok := pg.ParseSetting(line); ok && name != walKeepMarker && !slices.Contains(names, name) {
			names = append(names, name)
		}
	}
	if len(names) > 0 {
		r.notes = append(r.notes, "postgresql.auto.conf has the source's values of these settings, and hides later edits of postgresql.conf until ALTER SYSTEM RESET: "+strings.Join(names, ", "))
	}
}

// number returns the value of an integer setting without its unit, or standard if it is not set.
func number(settings map[string]string, name string, standard int64) int64 {
	v := settings[name]
	if n, err := strconv.ParseInt(v, 0, 64); err == nil {
		return n
	}
	if n, err := strconv.ParseFloat(strings.TrimRight(v, " kMGTB"), 64); err == nil {
		return int64(n)
	}
	return standard
}

// fit finds settings that no server starts with beside those that the WAL tells, which may be younger than the files (PostmasterMain of 14 to 19).
func (r *confReader) fit(k *pg.ControlFile, inPlace bool) (out []Override) {
	superuser, reserved, connections := number(r.settings, "superuser_reserved_connections", 3), int64(0), int64(k.MaxConnections)
	if k.Major >= 16 {
		reserved = number(r.settings, "reserved_connections", 0)
	}
	if superuser+reserved >= connections {
		why := fmt.Sprintf("reserved connections must be less than max_connections, which is %d", connections)
		if reserved > 0 {
			out = append(out, Override{"reserved_connections", "0", why})
		}
		if superuser >= connections || reserved == 0 {
			out = append(out, Override{"superuser_reserved_connections", fmt.Sprint(min(3, connections-1)), why})
		}
	}
	if k.WALLevel != pg.WALLevelMinimal {
		return out
	}
	needing := []string{"archive_mode"}
	if !inPlace {
		needing = nil // it is off already
	}
	if k.Major >= 17 {
		needing = append(needing, "summarize_wal", "sync_replication_slots")
	}
	for _, name := range needing {
		if !IsOff(r.settings[name]) {
			out = append(out, Override{name, "off", "it cannot be enabled with wal_level = minimal"})
		}
	}
	return out
}

// IsOff tells whether a boolean setting is off, or not set (parse_bool).
func IsOff(v string) bool {
	v = strings.ToLower(v)
	return v == "" || v == "0" || strings.HasPrefix("off", v) && len(v) > 1 || strings.HasPrefix("no", v) || strings.HasPrefix("false", v)
}
