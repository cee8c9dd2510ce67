package datadir

import (
	"cmp"
	"context"
	"fmt"
	"iter"
	"maps"
	"path"
	"slices"
	"strconv"
	"strings"

	"everpage/wal/pg"
)

const (
	mainConf  = "postgresql.conf"
	autoConf  = "postgresql.auto.conf"
	hbaConf   = "pg_hba.conf"
	identConf = "pg_ident.conf"
	hostsConf = "pg_hosts.conf" // 19 and later
)

const minimalConf = `# The source keeps its postgresql.conf outside of its data directory, so this copy starts with PostgreSQL's defaults
# and with what postgresql.auto.conf says.
`

const minimalHBA = `# The source keeps its pg_hba.conf outside of its data directory. Here a role logs in from an account of the same name, or by its password
# over the loopback addresses ("md5" takes SCRAM secrets too).
# TYPE  DATABASE        USER            ADDRESS                 METHOD
local   all             all                                     peer
host    all             all             127.0.0.1/32            md5
host    all             all             ::1/128                 md5
local   replication     all                                     peer
host    replication     all             127.0.0.1/32            md5
host    replication     all             ::1/128                 md5
`

const minimalIdent = "# The source keeps its pg_ident.conf outside of its data directory.\n"

// config adds the source's configuration, without what would lead the copy to the source's own files, and the overrides that keep it apart from
// the source's archive, standbys, clients and publishers.
func (b *builder) config(context.Context) error {
	r := confReader{files: map[string]*ConfigFile{}, exists: b.o.PathExists, settings: map[string]string{}, read: map[string]bool{}, subscriptions: b.subscriptions}
	for _, f := range b.c.Files {
		k, err := pg.Classify(f.Path)
		if err != nil {
			return err
		}
		if k.Kind != pg.FileConfig {
			return fmt.Errorf("%s is not a configuration file, but a %v file: the source is at odds with itself", f.Path, k.Kind)
		}
		if r.files[f.Path] != nil {
			return fmt.Errorf("%s is there twice: the source is at odds with itself", f.Path)
		}
		c := f
		r.files[f.Path] = &c
	}
	r.needed(mainConf, minimalConf)
	r.needed(autoConf, "")
	r.rewrite(mainConf)
	r.rewrite(autoConf)
	b.tree.Settings = r.settings
	if b.o.Configuration != nil {
		files, err := b.o.Configuration(b.c, r.settings)
		if err != nil {
			return err
		}
		return b.configFiles(slices.Values(files))
	}
	if r.settings["hba_file"] == "" {
		r.needed(hbaConf, minimalHBA)
	}
	if r.settings["ident_file"] == "" {
		r.needed(identConf, minimalIdent)
	}
	r.access(path.Clean(cmp.Or(r.settings["hba_file"], hbaConf)), b.major, false)
	r.access(path.Clean(cmp.Or(r.settings["ident_file"], identConf)), b.major, false)
	if b.major >= 19 {
		r.access(path.Clean(cmp.Or(r.settings["hosts_file"], hostsConf)), b.major, true)
	}
	auto := r.files[autoConf]
	auto.Content = append(endLine(auto.Content), overrides(b.c, &r, b.o)...)
	for _, c := range b.recoverySettings(r.settings) {
		auto.Content = fmt.Appendf(auto.Content, "%s = '%s'\n", c.name, strings.NewReplacer(`\`, `\\`, "'", "''").Replace(c.value))
		if was := r.settings[c.name]; was != c.value && was != "" {
			r.notes = append(r.notes, fmt.Sprintf("%s is '%s', where the source's files say '%s': %s", c.name, c.value, was, c.why))
		}
	}
	if b.o.InPlace {
		r.passwords()
	}
	b.tree.Notes = slices.Concat(b.tree.Notes, r.notes, b.c.FilesKnown.note())
	return b.configFiles(func(yield func(ConfigFile) bool) {
		for _, f := range r.files {
			if !yield(*f) {
				return
			}
		}
	})
}

// passwords notes which lines lack a password that they had. A copy that takes its source's place needs them.
func (r *confReader) passwords() {
	for _, p := range slices.Sorted(maps.Keys(r.files)) {
		for line := range strings.Lines(string(r.files[p].Content)) {
			if text := strings.TrimSpace(line); strings.Contains(text, pg.LeftOut) && text[0] != '#' {
				r.notes = append(r.notes, fmt.Sprintf("%s: passwords are never taken from the source, so write yours in the place of %s: %s", p, pg.LeftOut, text))
			}
		}
	}
}

func (b *builder) configFiles(files iter.Seq[ConfigFile]) error {
	for f := range files {
		mode := f.Mode.Perm() & 0o700
		if err := b.file(f.Path, mode|fileMode, int64(len(f.Content)), static(f.Content)); err != nil {
			return err
		}
	}
	return nil
}

// Settings are those that a server's configuration files tell.
func Settings(files []ConfigFile) map[string]string {
	r := confReader{files: map[string]*ConfigFile{}, settings: map[string]string{}, read: map[string]bool{}}
	for _, f := range files {
		r.files[f.Path] = &f
	}
	for _, p := range []string{mainConf, autoConf} {
		r.needed(p, "")
		r.rewrite(p)
	}
	return r.settings
}

func endLine(b []byte) []byte {
	if len(b) > 0 && b[len(b)-1] != '\n' {
		b = append(b[:len(b):len(b)], '\n')
	}
	return b
}

// isolating are the settings with which a copy leaves its source alone, and why each has to be.
var isolating = []struct{ name, value, standard, why string }{
	{"archive_mode", "off", "off", "the copy must not write to its source's archive"},
	{"synchronous_standby_names", "", "", "no commit would end, as the source's standbys don't follow the copy"},
	{"primary_conninfo", "", "", "the copy is no standby"},
	{"primary_slot_name", "", "", "the copy is no standby"},
	{"listen_addresses", "localhost", "localhost", "the source's clients must not come to the copy"},
	{"max_logical_replication_workers", "0", "", "subscriptions would take changes from the source's publishers"},
}

// overrides are the lines that postgresql.auto.conf ends with. Being the last ones read they win.
func overrides(c *Cluster, r *confReader, o Options) string {
	var s strings.Builder
	set := func(name, value string) { fmt.Fprintf(&s, "%s = '%s'\n", name, value) }
	number := func(name string, v int32) { set(name, fmt.Sprint(v)) }
	onOff := func(v bool) string {
		if v {
			return "on"
		}
		return "off"
	}
	serving := o.InPlace || o.Standby != nil
	switch {
	case !serving:
		s.WriteString("# This directory is a copy: it must not touch the archive, the standbys, the addresses and the publishers of its source.\n")
		for _, i := range isolating {
			set(i.name, i.value)
			if was := cmp.Or(r.settings[i.name], i.standard); was != i.value && was != "127.0.0.1" && (was != "" || r.subscriptions) {
				r.switchedOff(i.name, i.value, i.why)
			}
		}
	case o.Standby != nil:
	case r.settings["wal_keep_size"] == "" || r.settings["wal_keep_size"] == "0":
		s.WriteString("# Replication slots are not restored. This keeps WAL for standbys until they have new ones.\n")
		set("wal_keep_size", "1GB")
		r.notes = append(r.notes, "wal_keep_size is 1GB: there are no replication slots yet; ALTER SYSTEM RESET wal_keep_size once all standbys follow")
	}
	s.WriteString("# What the source ran with.\n")
	levels := [...]string{pg.WALLevelMinimal: "minimal", pg.WALLevelReplica: "replica", pg.WALLevelLogical: "logical"}
	k := &c.Control
	if k.WALLevel >= 0 && int(k.WALLevel) < len(levels) {
		set("wal_level", levels[k.WALLevel])
	}
	set("wal_log_hints", onOff(k.WALLogHints))
	set("track_commit_timestamp", onOff(k.TrackCommitTimestamp))
	number("max_connections", k.MaxConnections)
	number("max_worker_processes", k.MaxWorkerProcesses)
	number("max_wal_senders", k.MaxWALSenders)
	number("max_prepared_transactions", max(k.MaxPreparedXacts, int32(len(c.TwoPhase))))
	number("max_locks_per_transaction", k.MaxLocksPerXact)
	// A server stops at its start if it has fewer slots than origins; ten is the default.
	if n := len(c.Origins); n > 10 {
		number("max_replication_slots", int32(n))
		if k.Major >= 18 {
			number("max_active_replication_origins", int32(n))
		}
	}
	if r.tlsIncomplete() {
		set("ssl", "off")
		r.switchedOff("ssl", "off", "a file that it needs is not here: private keys are never taken from the source, and neither is what lies outside of its data directory")
	}
	for _, f := range r.fit(k, serving) {
		set(f.name, f.value)
		r.notes = append(r.notes, fmt.Sprintf("%s is '%s', where the source's files say '%s': %s", f.name, f.value, r.settings[f.name], f.why))
	}
	return s.String()
}

// switchedOff notes that a setting is another one than its source's, with the command that takes that one back.
func (r *confReader) switchedOff(name, value, why string) {
	back := "ALTER SYSTEM RESET " + name
	if was, ok := r.settings[name]; ok {
		back = fmt.Sprintf("ALTER SYSTEM SET %s = '%s'", name, strings.ReplaceAll(was, "'", "''"))
	}
	r.notes = append(r.notes, fmt.Sprintf("%s is '%s': %s; to have it as the source: %s", name, value, why, back))
}

// override is a setting that a copy gets in place of its source's, and the reason.
type override struct{ name, value, why string }

// fit finds settings that no server starts with beside those that the WAL tells, which may be younger than the files (PostmasterMain of 14 to 19).
func (r *confReader) fit(k *pg.ControlFile, inPlace bool) (out []override) {
	number := func(name string, standard int64) int64 {
		if v, ok := r.settings[name]; ok {
			if n, err := strconv.ParseFloat(v, 64); err == nil {
				return int64(n)
			}
			if n, err := strconv.ParseInt(v, 0, 32); err == nil {
				return n
			}
		}
		return standard
	}
	superuser, reserved, connections := number("superuser_reserved_connections", 3), int64(0), int64(k.MaxConnections)
	if k.Major >= 16 {
		reserved = number("reserved_connections", 0)
	}
	if superuser+reserved >= connections {
		why := fmt.Sprintf("reserved connections must be less than max_connections, which is %d", connections)
		if reserved > 0 {
			out = append(out, override{"reserved_connections", "0", why})
		}
		if superuser >= connections || reserved == 0 {
			out = append(out, override{"superuser_reserved_connections", fmt.Sprint(min(3, connections-1)), why})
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
		if !isOff(r.settings[name]) {
			out = append(out, override{name, "off", "it needs more than wal_level = minimal"})
		}
	}
	return out
}

// isOff tells whether a boolean setting is off, or not set (parse_bool).
func isOff(v string) bool {
	v = strings.ToLower(v)
	return v == "" || v == "0" || strings.HasPrefix("off", v) && len(v) > 1 || strings.HasPrefix("no", v) || strings.HasPrefix("false", v)
}

// confReader follows a server's configuration through its files, and takes out what does not fit a copy.
type confReader struct {
	files    map[string]*ConfigFile
	exists   func(string) bool
	settings map[string]string // the last value of each setting that stays
	read     map[string]bool   // files that were rewritten
	notes    []string

	subscriptions bool // there are some, or were
}

func (r *confReader) needed(p, content string) {
	if r.files[p] == nil {
		r.files[p] = &ConfigFile{Path: p, Mode: fileMode, Content: []byte(content)}
		if content != "" {
			r.notes = append(r.notes, p+" is not in the source's data directory: a minimal one is written")
		}
	}
}

// rewrite reads a file and those that it includes, in the server's order, and turns lines that cannot stay into comments.
func (r *confReader) rewrite(p string) {
	if r.read[p] {
		return
	}
	r.read[p] = true
	f := r.files[p]
	var out strings.Builder
	for line := range strings.Lines(string(f.Content)) {
		name, value, ok := parseSetting(line)
		if ok {
			if why := r.unfit(p, name, value); why != "" {
				out.WriteString("# left out of this copy: ")
				r.notes = append(r.notes, fmt.Sprintf("%s: %s = '%s' is left out: %s; the line is there as a comment", p, name, value, why))
			} else if !strings.HasPrefix(name, "include") {
				r.settings[name] = value
			}
		}
		out.WriteString(line)
	}
	f.Content = []byte(out.String())
}

// unfit tells why a setting cannot stay, "" if it can. Includes that stay are followed.
func (r *confReader) unfit(file, name, value string) string {
	inside := !path.IsAbs(value)
	switch name {
	case "data_directory", "config_file", "external_pid_file":
		return "the copy has its own"
	case "hba_file", "ident_file", "hosts_file":
		if !inside || r.files[path.Clean(value)] == nil {
			return "the file is not in the source's data directory"
		}
	case "log_directory", "stats_temp_directory":
		if !inside {
			return "the source writes there"
		}
	case "unix_socket_directories":
		for d := range strings.SplitSeq(value, ",") {
			if d = strings.Trim(strings.TrimSpace(d), `"`); path.IsAbs(d) && !r.pathExists(d) {
				return "a directory does not exist"
			}
		}
	case "include", "include_if_exists":
		p := path.Join(path.Dir(file), value)
		if !inside || r.files[p] == nil {
			return "the file is not in the source's data directory"
		}
		r.rewrite(p)
	case "include_dir":
		if !inside {
			return "the directory is not in the source's data directory"
		}
		return r.includeDir(path.Join(path.Dir(file), value))
	}
	return ""
}

// includeDir follows include_dir: the files *.conf directly in it, in the order of their names.
func (r *confReader) includeDir(dir string) string {
	names := r.confsIn(dir)
	if len(names) == 0 {
		return "the directory holds no file of the source's data directory"
	}
	for _, p := range names {
		r.rewrite(p)
	}
	return ""
}

// confsIn are the files *.conf directly in a directory, in the order of their names.
func (r *confReader) confsIn(dir string) (names []string) {
	for p := range r.files {
		if path.Dir(p) == dir && path.Ext(p) == ".conf" && !strings.HasPrefix(path.Base(p), ".") {
			names = append(names, p)
		}
	}
	slices.Sort(names)
	return names
}

func (r *confReader) pathExists(p string) bool { return r.exists != nil && r.exists(p) }

// tlsIncomplete tells whether TLS is on and a file that it needs is not there. A server does not start then.
func (r *confReader) tlsIncomplete() bool {
	if isOff(r.settings["ssl"]) {
		return false
	}
	for name, standard := range map[string]string{"ssl_cert_file": "server.crt", "ssl_key_file": "server.key", "ssl_ca_file": "", "ssl_crl_file": "",
		"ssl_dh_params_file": ""} {
		p, set := r.settings[name]
		if !set {
			p = standard
		}
		if p == "" {
			continue
		}
		if path.IsAbs(p) && !r.pathExists(p) || !path.IsAbs(p) && r.files[path.Clean(p)] == nil {
			return true
		}
	}
	dir := r.settings["ssl_crl_dir"]
	return dir != "" && !r.pathExists(dir)
}

// parseSetting reads one line of a configuration file (guc-file.l): name = 'value', the equals sign and quotes optional. Names are lower-cased.
func parseSetting(line string) (name, value string, ok bool) {
	s := strings.TrimSpace(line)
	end := strings.IndexFunc(s, func(c rune) bool {
		return !(c >= 'a' && c <= 'z' || c >= 'A' && c <= 'Z' || c >= '0' && c <= '9' || c == '_' || c == '.' || c == '$')
	})
	if end <= 0 || s[0] >= '0' && s[0] <= '9' {
		return "", "", false
	}
	name, s = strings.ToLower(s[:end]), strings.TrimSpace(s[end:])
	s = strings.TrimSpace(strings.TrimPrefix(s, "="))
	if s == "" || s[0] == '#' {
		return "", "", false
	}
	if s[0] != '\'' {
		if i := strings.IndexAny(s, "# \t"); i >= 0 {
			s = s[:i]
		}
		return name, s, true
	}
	var v strings.Builder
	for i := 1; i < len(s); i++ {
		switch {
		case s[i] == '\\' && i+1 < len(s):
			i++
			v.WriteByte(s[i])
		case s[i] == '\'' && i+1 < len(s) && s[i+1] == '\'':
			i++
			v.WriteByte('\'')
		case s[i] == '\'':
			return name, v.String(), true
		default:
			v.WriteByte(s[i])
		}
	}
	return "", "", false
}
