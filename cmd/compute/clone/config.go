package clone

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"sync"

	"everpage/pageapi"
	"everpage/pageapi/datadir"
	"everpage/pageapi/pgcatalog"
	"everpage/wal/pg"
)

// options describes the clone's directory. Planning it fills in the clone's Notes and Differences.
func (c *Clone) options(ctx context.Context, src *pageapi.Snapshot, home Home, r Request) datadir.Options {
	continues := c.Kind() == KindWriter && c.Timeline == r.writes
	configure := func(cluster *datadir.Cluster, source map[string]string) ([]datadir.ConfigFile, error) {
		s := settings{clone: c, request: r, src: src, cluster: cluster, source: source, locale: Locales(), values: map[string]string{}}
		return s.files(ctx, home.sockets(c.Name))
	}
	o := datadir.Options{Standby: r.Standby, Continue: continues, Configuration: configure, KeepDamage: !r.RefuseDamage}
	if r.remains != nil {
		o.Inheritance = &datadir.Inheritance{UnloggedLSN: r.remains.UnloggedLSN}
	}
	return o
}

// settings builds a clone's configuration, and records how it differs from the source's.
type settings struct {
	clone   *Clone
	request Request
	src     datadir.Catalogs
	cluster *datadir.Cluster
	source  map[string]string
	locale  func(string) bool // whether the machine has it

	values  map[string]string // the clone's
	changed []string          // "name = 'value' (source: …)", in the order of setting
}

// files makes the clone's configuration files.
func (s *settings) files(ctx context.Context, sockets string) ([]datadir.ConfigFile, error) {
	c := s.clone
	s.inherit()
	if err := errors.Join(s.preload(ctx), s.databases(ctx)); err != nil {
		return nil, err
	}
	s.local(sockets)
	s.limits()
	files := []datadir.ConfigFile{{Path: "postgresql.auto.conf"}, {Path: "pg_ident.conf"}, {Path: "pg_hba.conf", Content: []byte(s.access())}}
	if c.Network && c.Kind() != KindStandby && datadir.MayHaveSubscriptions(ctx, s.src, c.LSN) {
		guard, libraryPath := datadir.SubscriptionGuard(s.source)
		files, s.values["dynamic_library_path"] = append(files, guard), libraryPath
		c.Differences = append(c.Differences, fmt.Sprintf("dynamic_library_path is '%s': %s", libraryPath, datadir.SubscriptionGuardReason))
	}
	if c.Kind() == KindStandby {
		for _, from := range s.request.Standby.Settings {
			s.set(from[0], from[1], map[string]string{"hot_standby": "on"}[from[0]])
		}
		if c.Disk > 0 {
			for _, setting := range SmallStandbySettings(c.Major) {
				s.set(setting[0], setting[1], "on")
			}
		}
		c.Differences = append(c.Differences, "once promoted, the standby runs the jobs of the primary's extensions, and DROP SUBSCRIPTION there drops the slot on the publisher")
	}
	c.Differences = slices.Concat(s.differences(), c.Differences, []string{datadir.NotCopied}, s.cluster.ConfigurationGaps())

	s.values["everpage.lsn"] = c.LSN.String()
	delete(s.values, "everpage.time") // the source may be a promoted clone
	if !c.Time.IsZero() {
		s.values["everpage.time"] = c.Time.Format("2006-01-02 15:04:05.999999Z07:00")
	}
	if c.Kind() == KindWriter {
		s.writer()
	}
	if c.Kind() == KindWriter && c.Disk > 0 { // only pages from before the last checkpoint can be evicted
		s.values["max_wal_size"] = fmt.Sprint(min(c.Disk/8, 1<<30)>>20, "MB")
		s.values["min_wal_size"] = s.values["max_wal_size"]
		s.values["wal_keep_size"] = fmt.Sprint(min(c.Disk/8, 256<<20)>>20, "MB")
	}
	c.wal = walSizesOf(s.values)
	conf := fmt.Appendf(nil, "# A clone as of %s, made by everpage.\n", c.LSN)
	for _, name := range slices.Sorted(maps.Keys(s.values)) {
		conf = append(conf, pg.SettingLine(name, s.values[name])...)
	}
	return append(files, datadir.ConfigFile{Path: "postgresql.conf", Content: conf}), nil
}

// set gives a setting a value of the clone's own. standard is the source's value if its files name none.
func (s *settings) set(name, value, standard string) {
	was, ok := s.source[name]
	if !ok {
		was = standard
	}
	s.setFrom(name, value, was)
}

// setFrom is set where the source's value is known.
func (s *settings) setFrom(name, value, was string) {
	s.values[name] = value
	switch {
	case datadir.SameSetting(value, was):
	case name == "primary_conninfo" || name == "restore_command": // they may hold passwords
		s.changed = append(s.changed, name)
	case was == "":
		s.changed = append(s.changed, fmt.Sprintf("%s = '%s'", name, pg.Text(value)))
	default:
		s.changed = append(s.changed, fmt.Sprintf("%s = '%s' (source: '%s')", name, pg.Text(value), pg.Text(was)))
	}
}

// differences describes the settings whose values are not the source's.
func (s *settings) differences() []string {
	notes := []string{"settings that the clone overrides: " + strings.Join(s.changed, ", ")}
	dropped := slices.DeleteFunc(slices.Sorted(maps.Keys(s.source)), func(name string) bool {
		_, set := s.values[name]
		return set
	})
	if len(dropped) > 0 {
		notes = append(notes, "settings of the primary that the clone leaves at their defaults: "+pg.Text(strings.Join(dropped, ", ")))
	}
	return notes
}

// inherit takes over the source's settings that concern answers.
func (s *settings) inherit() {
	for _, name := range slices.Sorted(maps.Keys(s.source)) {
		value := s.source[name]
		if !inherits(name, s.clone.Kind() == KindStandby) {
			continue
		}
		if strings.HasPrefix(name, "lc_") && !strings.Contains(name, ".") && !s.locale(value) { // the server would not start
			s.clone.Notes = append(s.clone.Notes, fmt.Sprintf("%s is 'C', because the primary's locale %q is not installed on this machine", name, value))
			value = "C"
		}
		if strings.Contains(value, pg.LeftOut) {
			s.clone.Differences = append(s.clone.Differences, fmt.Sprintf("%s has %s in place of a password, because passwords are never copied from the primary", name, pg.LeftOut))
		}
		s.values[name] = value
	}
}

// preload takes over the libraries that the source preloads and this machine has.
func (s *settings) preload(ctx context.Context) error {
	installed := func(library string) ([]string, error) {
		return pgcatalog.WithExtension(ctx, datadir.CatalogSource(s.src), s.clone.LSN, library)
	}
	for _, name := range preloading {
		if s.source[name] == "" {
			continue
		}
		have, err := preload(s.source[name], s.clone.Bin, s.request.Without, installed, s.cluster.Control.Major)
		if err != nil {
			return err
		}
		if name == "local_preload_libraries" { // these are loaded from $libdir/plugins alone, or no session starts
			have = slices.DeleteFunc(have, func(library string) bool {
				dir, _ := libraryDir(s.clone.Bin) // preload has found it
				_, err := os.Stat(filepath.Join(dir, "plugins", library+".so"))
				return err != nil
			})
		}
		s.set(name, strings.Join(have, ","), "")
	}
	return nil
}

// local sets what depends on this machine, and what keeps the clone from acting on its own.
func (s *settings) local(sockets string) {
	if s.clone.Port == 0 {
		s.set("listen_addresses", "", "localhost")
	} else {
		s.set("listen_addresses", "localhost", "localhost")
		s.set("port", fmt.Sprint(s.clone.Port), fmt.Sprint(defaultPort))
	}
	s.set("unix_socket_directories", `"`+sockets+`"`, "")
	s.set("unix_socket_permissions", "0700", "0777")
	s.set("shared_buffers", "128MB", "128MB")
	s.set("fsync", "on", "on")
	s.set("full_page_writes", "on", "on")
	s.set("recovery_init_sync_method", "fsync", "fsync") // syncfs would not reach what lies beside the mount
	s.set("logging_collector", "off", "off")
	s.set("max_logical_replication_workers", "0", "4")
	if len(s.cluster.Tablespaces) > 0 { // 14.0 does not know the setting
		s.set("allow_in_place_tablespaces", "on", "off")
		s.clone.Differences = append(s.clone.Differences, "tablespaces are in the clone's own directory")
	}
	if s.clone.Kind() == KindPrivate { // freezing pg_index would reveal the indexes that withoutUnsorted hides
		s.set("autovacuum", "off", "on")
	}
	if s.clone.Kind() != KindStandby { // a standby may be promoted, and go on for years
		// Else a clone of a source that allows more would read and write all of its old tables.
		s.set("autovacuum_freeze_max_age", "2000000000", "200000000")
		s.set("autovacuum_multixact_freeze_max_age", "2000000000", "400000000")
	}
}

// limits sets the parameters that the WAL records. A standby needs at least its primary's (CheckRequiredParameterValues).
func (s *settings) limits() {
	source := &s.cluster.Control
	k := *source
	k.MaxConnections, k.MaxWALSenders = max(100, k.MaxConnections), max(10, k.MaxWALSenders)
	k.MaxPreparedXacts = max(10, k.MaxPreparedXacts, int32(len(s.cluster.TwoPhase)))
	k.MaxWorkerProcesses, k.WALLogHints = int32(s.request.Workers), false // with hints in the WAL, reading would write
	if s.clone.Kind() == KindWriter && !datadir.StartsWorkers(s.source["shared_preload_libraries"]) {
		k.MaxWorkerProcesses = source.MaxWorkerProcesses // for parallel queries
	}
	if s.clone.Kind() == KindStandby {
		k.MaxWorkerProcesses, k.WALLogHints = max(k.MaxWorkerProcesses, source.MaxWorkerProcesses), source.WALLogHints
	}
	number := func(name string, value, was int32) { s.setFrom(name, fmt.Sprint(value), fmt.Sprint(was)) }
	number("max_connections", k.MaxConnections, source.MaxConnections)
	number("max_wal_senders", k.MaxWALSenders, source.MaxWALSenders)
	number("max_prepared_transactions", k.MaxPreparedXacts, source.MaxPreparedXacts)
	number("max_worker_processes", k.MaxWorkerProcesses, source.MaxWorkerProcesses)
	number("max_locks_per_transaction", max(64, datadir.LocksPerTransaction(source, &k)), source.MaxLocksPerXact)
	s.setFrom("wal_log_hints", fmt.Sprint(k.WALLogHints), fmt.Sprint(source.WALLogHints))
	s.values["track_commit_timestamp"] = fmt.Sprint(k.TrackCommitTimestamp) // off would remove what there is
	s.values["wal_level"] = "replica"
	if k.WALLevel == pg.WALLevelLogical {
		s.values["wal_level"] = "logical"
	}
	slots := []string{"max_replication_slots"}
	if k.Major >= 18 {
		slots = append(slots, "max_active_replication_origins")
	}
	for _, name := range slots { // the server does not start with fewer than it has origins
		n, _ := strconv.Atoi(s.source[name]) // 0 if it is not set
		s.set(name, fmt.Sprint(max(10, n, len(s.cluster.Origins))), "10")
	}
}

// databases notes the databases that this machine cannot open, and finds one that it can.
func (s *settings) databases(ctx context.Context) error {
	c := s.clone
	all, err := pgcatalog.Databases(ctx, datadir.CatalogSource(s.src), c.LSN)
	if err != nil {
		return fmt.Errorf("could not read the databases at %s: %w", c.LSN, err)
	}
	missing, err := datadir.MissingLocales(ctx, s.src, c.LSN, s.locale)
	if err != nil {
		return err
	}
	for _, m := range missing {
		c.Notes = append(c.Notes, m.String())
		all = slices.DeleteFunc(all, func(d pgcatalog.Database) bool { return d.Name == m.Database })
	}
	if len(all) == 0 {
		return fmt.Errorf("no database of the clone would accept connections: %s", DescribeMissingLocales(missing))
	}
	if !slices.ContainsFunc(all, func(d pgcatalog.Database) bool { return d.Name == "template1" }) {
		c.Reachable = all[0].Name
	}
	return nil
}

// DescribeMissingLocales names each locale once, with the first database that needs it.
func DescribeMissingLocales(missing []datadir.MissingLocale) string {
	var list []string
	seen := map[string]bool{}
	for _, m := range missing {
		if !seen[m.Locale] {
			seen[m.Locale] = true
			list = append(list, fmt.Sprintf("locale %q of database %q", m.Locale, m.Database))
		}
	}
	return fmt.Sprintf("this machine lacks %s, which locale-gen or localedef installs", strings.Join(list, " and "))
}

// Locales returns a function that tells whether this machine has a locale. If the machine cannot list its locales, all
// are taken to exist, and the server decides.
func Locales() func(string) bool {
	plain := func(name string) string { return strings.ToLower(strings.ReplaceAll(name, "-", "")) }
	list := sync.OnceValues(func() ([]string, error) {
		out, err := exec.Command("locale", "-a").Output()
		return strings.Fields(plain(string(out))), err
	})
	return func(name string) bool {
		if name == "" || name == "C" || name == "POSIX" {
			return true
		}
		have, err := list()
		return err != nil || slices.Contains(have, plain(name))
	}
}
