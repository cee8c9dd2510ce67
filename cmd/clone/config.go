package clone

import (
	"context"
	"fmt"
	"maps"
	"os/exec"
	"slices"
	"strings"
	"sync"

	"everpage/pageapi"
	"everpage/pageapi/datadir"
)

// answering are the settings that change what a query answers. A clone has its source's.
var answering = []string{
	"array_nulls", "backslash_quote", "bytea_output", "client_encoding", "datestyle", "default_text_search_config", "default_transaction_isolation", "escape_string_warning",
	"extra_float_digits", "intervalstyle", "lc_messages", "lc_monetary", "lc_numeric", "lc_time", "row_security", "search_path",
	"standard_conforming_strings", "timezone", "timezone_abbreviations", "transform_null_equals", "xmlbinary", "xmloption",
}

// preloading are the settings that name libraries.
var preloading = []string{"shared_preload_libraries", "session_preload_libraries", "local_preload_libraries"}

// settings are a clone's own.
type settings struct {
	clone   *Clone
	standby *datadir.Standby
	sockets string
	workers int                                             // background workers that extensions and parallel queries may have
	without []string                                        // libraries that the user does without
	having  func(context.Context, string) ([]string, error) // databases with an extension
	known   func() func(locale string) bool                 // locales that the machine has
}

// options describes the clone's directory.
func (c *Clone) options(ctx context.Context, src *pageapi.Snapshot, home Home, r Request) datadir.Options {
	s := settings{clone: c, standby: r.Standby, sockets: home.sockets(c.Name), workers: r.Workers, without: r.Without, known: sync.OnceValue(locales),
		having: func(ctx context.Context, extension string) ([]string, error) {
			return datadir.WithExtension(ctx, src, c.LSN, extension)
		}}
	return datadir.Options{Standby: r.Standby, Configuration: func(cluster *datadir.Cluster, source map[string]string) ([]datadir.ConfigFile, error) {
		return s.files(ctx, cluster, source)
	}}
}

// Locales returns a function that tells whether this machine has a locale.
func Locales() func(string) bool { return locales() }

// files makes the clone's configuration. Nothing of the source's comes along but what changes answers: its memory, its archive, its clients and its workers are not
// this machine's.
func (s *settings) files(ctx context.Context, c *datadir.Cluster, source map[string]string) ([]datadir.ConfigFile, error) {
	var b strings.Builder
	set := func(name, value string) {
		fmt.Fprintf(&b, "%s = '%s'\n", name, strings.NewReplacer(`\`, `\\`, "'", "''").Replace(value))
	}
	k := &c.Control
	fmt.Fprintf(&b, "# A clone as of %s, made by everpage.\n", s.clone.LSN)
	set("listen_addresses", "")
	if s.clone.Port != 0 {
		set("listen_addresses", "localhost")
		set("port", fmt.Sprint(s.clone.Port))
	}
	set("unix_socket_directories", `"`+s.sockets+`"`)
	set("unix_socket_permissions", "0700")
	set("shared_buffers", "128MB")
	set("max_connections", "100")
	set("max_prepared_transactions", fmt.Sprint(max(10, len(c.TwoPhase))))
	set("max_locks_per_transaction", fmt.Sprint(max(64, k.MaxLocksPerXact)))
	set("max_replication_slots", fmt.Sprint(max(10, len(c.Origins))))
	if k.Major >= 18 {
		set("max_active_replication_origins", fmt.Sprint(max(10, len(c.Origins))))
	}
	set("track_commit_timestamp", fmt.Sprint(k.TrackCommitTimestamp)) // off would remove what there is
	set("wal_level", "replica")
	set("fsync", "on")
	set("full_page_writes", "on")
	set("recovery_init_sync_method", "fsync") // syncfs would not reach what lies beside the mount
	if len(c.Tablespaces) > 0 {               // which 14.0 does not know
		set("allow_in_place_tablespaces", "on")
	}
	set("logging_collector", "off")
	if s.standby == nil { // which may be promoted, and go on for years
		// Else a clone of a source that allows more would read and write all of its old tables.
		set("autovacuum_freeze_max_age", "2000000000")
		set("autovacuum_multixact_freeze_max_age", "2000000000")
	}

	b.WriteString("# Jobs, subscriptions and workers of extensions are the source's business.\n")
	set("max_worker_processes", fmt.Sprint(s.workers))
	set("max_logical_replication_workers", "0")

	if s.standby != nil {
		b.WriteString("# A standby has at least its primary's (CheckRequiredParameterValues).\n")
		set("max_connections", fmt.Sprint(max(100, k.MaxConnections)))
		set("max_worker_processes", fmt.Sprint(max(int32(s.workers), k.MaxWorkerProcesses)))
		set("max_wal_senders", fmt.Sprint(max(10, k.MaxWALSenders)))
		set("max_prepared_transactions", fmt.Sprint(max(10, int(k.MaxPreparedXacts), len(c.TwoPhase))))
		for _, from := range s.standby.Settings {
			set(from[0], from[1])
		}
	}

	b.WriteString("# What the source has set and answers depend on.\n")
	for _, name := range slices.Sorted(maps.Keys(source)) {
		value := source[name]
		custom := strings.Contains(name, ".")
		if !custom && !slices.Contains(answering, name) || strings.HasPrefix(name, "lc_") && !slices.Contains([]string{"", "C", "POSIX"}, value) && !s.known()(value) {
			continue
		}
		set(name, value)
	}
	for _, name := range preloading {
		have, err := preload(source[name], s.clone.Bin, s.without, func(library string) ([]string, error) { return s.having(ctx, library) }, k.Major)
		if err != nil {
			return nil, err
		}
		if len(have) > 0 {
			set(name, strings.Join(have, ","))
		}
	}
	set("everpage.lsn", s.clone.LSN.String())
	if !s.clone.Time.IsZero() {
		set("everpage.time", s.clone.Time.Format("2006-01-02 15:04:05.999999Z07:00"))
	}
	files := []datadir.ConfigFile{
		{Path: "postgresql.conf", Content: []byte(b.String())},
		{Path: "postgresql.auto.conf"},
		{Path: "pg_hba.conf", Content: []byte(access)},
		{Path: "pg_ident.conf"},
	}
	return files, nil
}

// access lets those in by the socket who may open its directory, and others on this machine by a role's password.
const access = `# TYPE  DATABASE  USER  ADDRESS       METHOD
local   all       all                 trust
host    all       all   127.0.0.1/32  md5
host    all       all   ::1/128       md5
`

// locales tells which locales the machine has. One that it has not keeps a server from starting.
func locales() func(string) bool {
	plain := func(name string) string { return strings.ToLower(strings.ReplaceAll(name, "-", "")) }
	have := map[string]bool{"": true, "c": true, "posix": true}
	if out, err := exec.Command("locale", "-a").Output(); err == nil {
		for name := range strings.FieldsSeq(string(out)) {
			have[plain(name)] = true
		}
	}
	return func(name string) bool { return have[plain(name)] }
}
