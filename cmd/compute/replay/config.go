package replay

import (
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"slices"
	"strings"

	"everpage/pageapi/datadir"
	"everpage/wal/pg"
)

// requirements are what the WAL demands of the server. Any change takes a restart.
type requirements struct {
	limits             [len(limitNames)]int32
	timeline           pg.TimelineID
	inPlaceTablespaces int
	libraries          bool
}

// limitNames are the settings that must be at least the primary's, in the order of xl_parameter_change.
var limitNames = [...]string{"max_connections", "max_worker_processes", "max_wal_senders", "max_prepared_transactions", "max_locks_per_transaction"}

// fixedSettings go on the command line, so they hold even if somebody reloads the user's postgresql.auto.conf.
const fixedSettings = `
	primary_conninfo= primary_slot_name= restore_command= archive_cleanup_command= recovery_end_command= archive_mode=off
	hot_standby=on restart_after_crash=off recovery_min_apply_delay=0 max_standby_archive_delay=0
	listen_addresses= port=5432 ssl=off log_min_messages=fatal log_line_prefix= lc_messages=C
	max_replication_slots=1024 max_slot_wal_keep_size=-1 wal_retrieve_retry_interval=200ms wal_recycle=off
	fsync=off shared_buffers=512MB huge_pages=off dynamic_shared_memory_type=mmap bgwriter_lru_maxpages=0
	max_wal_size=2GB checkpoint_timeout=1d checkpoint_completion_target=0 checkpoint_flush_after=0`

func (s *server) arguments(needs requirements) []string {
	args := []string{"-D", s.work.path("data")}
	set := func(name, value string) { args = append(args, "-c", name+"="+value) }
	for setting := range strings.FieldsSeq(fixedSettings) {
		args = append(args, "-c", setting)
	}
	for _, name := range []string{"config_file", "hba_file", "ident_file"} {
		set(name, s.work.path(name))
	}
	for i, name := range limitNames {
		set(name, fmt.Sprint(needs.limits[i]))
	}
	set("unix_socket_directories", s.work.socketDir()+"/run")
	set("recovery_target_timeline", fmt.Sprint(needs.timeline))
	set("min_wal_size", fmt.Sprint(2*(s.control.WALSegmentSize>>20)))
	set("wal_log_hints", fmt.Sprint(s.control.WALLogHints))
	set("track_commit_timestamp", fmt.Sprint(s.control.TrackCommitTimestamp))
	tablespaces, _ := os.ReadDir(s.work.path("data/pg_tblspc"))
	if needs.inPlaceTablespaces > 0 || slices.ContainsFunc(tablespaces, fs.DirEntry.IsDir) {
		set("allow_in_place_tablespaces", "on") // unknown before 14.5
	}
	if needs.libraries {
		set("shared_preload_libraries", s.libraries)
	}
	if s.control.Major <= 15 {
		set("promote_trigger_file", "")
	}
	if s.control.Major >= 17 {
		set("event_triggers", "off") // on login
	}
	if s.control.Major >= 18 {
		set("max_active_replication_origins", "1024")
	}
	return args
}

// configure writes the server's own configuration files. They are outside the data directory, so a base backup of the
// server has the user's instead.
func (s *server) configure() (err error) {
	if s.roles, err = replicationRoles(s.work.path("data")); err != nil {
		return fmt.Errorf("could not read the roles of the backup: %w", err)
	}
	var ident strings.Builder
	for _, name := range []string{"root", s.work.account.Name} {
		for _, role := range s.roles {
			fmt.Fprintf(&ident, "clients \"%s\" \"%s\"\n", name, strings.ReplaceAll(role, `"`, `""`))
		}
	}
	const hba = "local all,replication all peer map=clients\n"
	for name, content := range map[string]string{"config_file": "", "hba_file": hba, "ident_file": ident.String()} {
		err = errors.Join(err, os.WriteFile(s.work.path(name), []byte(content), 0o644), os.Chmod(s.work.path(name), 0o644))
	}
	return err
}

// preloaded returns shared_preload_libraries from the configuration files in a data directory.
func preloaded(dir string) string {
	var files []datadir.ConfigFile
	for _, pattern := range []string{"*.conf", "*/*.conf"} {
		names, _ := fs.Glob(os.DirFS(dir), pattern)
		for _, name := range names {
			content, _ := os.ReadFile(filepath.Join(dir, name))
			files = append(files, datadir.ConfigFile{Path: name, Content: content})
		}
	}
	return datadir.Settings(files)["shared_preload_libraries"]
}
