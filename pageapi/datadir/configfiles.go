package datadir

import (
	"fmt"
	"path"
	"path/filepath"
	"slices"
	"strings"

	"everpage/wal/pg"
)

// confReader follows a server's configuration through its files, and takes out what does not fit a copy.
type confReader struct {
	files   map[string]*ConfigFile
	report  pg.Report
	exists  func(string) bool
	inPlace bool

	omitRecovery bool // see controlsRecovery

	source   map[string]string // the value of each setting on the source
	settings map[string]string // the value of each setting that the rewritten files give
	read     map[string]bool   // files that were rewritten
	open     []string          // the files that are being read, the innermost last
	// lacksInclude says that a file was not included, although the source may have had it.
	lacksInclude bool

	notes    []string
	required []string // see Tree.Required
}

// require adds a note on which the user must act.
func (r *confReader) require(note string) {
	r.notes = append(r.notes, note)
	r.required = append(r.required, note)
}

func newConfReader(files []ConfigFile) *confReader {
	r := &confReader{files: map[string]*ConfigFile{}, report: reportOf(files), source: map[string]string{}, settings: map[string]string{}, read: map[string]bool{}}
	for _, f := range files {
		if f.Path != pg.ReportFile && f.Path != pg.ExpandedHBA { // the source has no such files
			r.files[f.Path] = &f
		}
	}
	return r
}

// load reads the configuration in the server's order. Settings that the source got from anywhere else than these files
// are added to them.
func (r *confReader) load() {
	r.needed(mainConf, minimalConf)
	r.needed(autoConf, "")
	r.rewrite(mainConf)
	r.addReported(mainConf, func(s pg.ReportedSetting) bool {
		p, inside := r.belowData(s.Origin)
		return !inside || p != autoConf && (!r.read[p] || r.unloaded(p))
	})
	r.rewrite(autoConf)
	r.addReported(autoConf, func(s pg.ReportedSetting) bool {
		p, _ := r.belowData(s.Origin)
		return s.Origin == pg.FromCommandLine || p == autoConf && r.unloaded(p) // the command line wins over this file, too
	})
	for _, s := range r.report.Settings { // a file may have a value that is invalid, or waits for a restart
		r.source[s.Name] = s.Value
	}
	for _, p := range r.report.Unloaded {
		if r.read[p] {
			r.notes = append(r.notes, p+" has changes that the source had not loaded: the copy has the settings that were in force")
		}
	}
}

func (r *confReader) unloaded(file string) bool { return slices.Contains(r.report.Unloaded, file) }

// outdated tells whether a line of a file is not what the source ran with. The known version of a file that the source
// has not loaded is either older than the loaded one or, if it came with the base backup, newer.
func (r *confReader) outdated(file, name, value string) bool {
	if _, location := standardFiles[name]; !r.unloaded(file) || location || r.report.CustomUnknown && strings.Contains(name, ".") {
		return false
	}
	return !slices.ContainsFunc(r.report.Settings, func(s pg.ReportedSetting) bool { return s.Name == name && s.Value == value })
}

// addReported appends to a file those of the selected settings that do not have their reported value yet.
func (r *confReader) addReported(p string, selected func(pg.ReportedSetting) bool) {
	var text strings.Builder
	origin := ""
	for _, s := range r.report.Settings {
		if value, set := r.source[s.Name]; set && value == s.Value || !selected(s) {
			continue
		}
		if s.Origin != origin {
			origin = s.Origin
			fmt.Fprintf(&text, "# The source got these from %q.\n", origin)
		}
		text.WriteString(pg.SettingLine(s.Name, s.Value))
	}
	if text.Len() > 0 {
		r.files[p].Content = append(endLine(r.files[p].Content), r.lines(p, text.String())...)
	}
}

// endLine returns b with a final newline, and without room to append in place.
func endLine(b []byte) []byte {
	b = slices.Clip(b)
	if len(b) > 0 && b[len(b)-1] != '\n' {
		b = append(b, '\n')
	}
	return b
}

func (r *confReader) needed(p, content string) {
	if r.files[p] == nil {
		r.files[p] = &ConfigFile{Path: p, Mode: fileMode, Content: []byte(content)}
		if content != "" {
			r.notes = append(r.notes, p+" is not in the source's data directory: a minimal one is written")
		}
	}
}

// rewrite reads a file and those that it includes. A file that is included twice counts twice, as for the server.
func (r *confReader) rewrite(p string) {
	const maxDepth = 10 // CONF_FILE_MAX_DEPTH
	if slices.Contains(r.open, p) || len(r.open) > maxDepth {
		return
	}
	r.read[p], r.open = true, append(r.open, p)
	r.files[p].Content = []byte(r.lines(p, string(r.files[p].Content)))
	r.open = r.open[:len(r.open)-1]
}

// lines reads text of a file, and returns it as the copy gets it: lines that cannot stay become comments.
func (r *confReader) lines(file, text string) string {
	var out strings.Builder
	for line := range strings.Lines(text) {
		name, value, ok := pg.ParseSetting(line)
		if !ok {
			out.WriteString(line)
			continue
		}
		include := slices.Contains([]string{"include", "include_if_exists", "include_dir"}, name)
		if !include && r.outdated(file, name, value) {
			out.WriteString("# not in force on the source as written here: " + line)
			continue
		}
		if !include {
			r.source[name] = value
		} else if own, ok := r.ownInclude(file, value); ok {
			r.notes = append(r.notes, fmt.Sprintf("%s: %s = '%s' is changed to '%s', which is in the copy", file, name, value, own))
			value, line = own, pg.SettingLine(name, own)
		}
		if r.omitRecovery && controlsRecovery(name) { // the value may hold a password
			out.WriteString("# left out of this copy: ")
			if value != "" {
				r.notes = append(r.notes, fmt.Sprintf("%s: %s is commented out: it controls the source's own recovery", file, name))
			}
		} else if why := r.unfit(file, name, value); why != "" {
			r.lacksInclude = r.lacksInclude || include
			out.WriteString("# left out of this copy: ")
			r.notes = append(r.notes, fmt.Sprintf("%s: %s = '%s' is commented out: %s", file, name, value, why))
		} else if !include {
			r.settings[name] = value
		}
		out.WriteString(line)
	}
	return out.String()
}

// belowData returns an absolute path of the source relative to its data directory, if it lies in there. Where that
// directory is not known, a path is taken to lie in it if it ends with the name of a file or directory that does.
func (r *confReader) belowData(abs string) (string, bool) {
	if !path.IsAbs(abs) {
		return "", false
	}
	if r.report.DataDirectory != "" {
		rel, err := filepath.Rel(r.report.DataDirectory, abs)
		return rel, err == nil && filepath.IsLocal(rel)
	}
	for rest, more := path.Clean(abs)[1:], true; more; _, rest, more = strings.Cut(rest, "/") {
		if r.files[rest] != nil && !slices.Contains(r.open, rest) || len(r.confsIn(rest)) > 0 {
			return rest, true
		}
	}
	return "", false
}

// ownInclude turns an absolute path into the source's data directory into one that is relative to the including file.
func (r *confReader) ownInclude(file, abs string) (string, bool) {
	p, inside := r.belowData(abs)
	if !inside {
		return "", false
	}
	rel, err := filepath.Rel(path.Dir(file), p)
	return rel, err == nil
}

// standardFiles are the files that the server reads if the setting names none.
var standardFiles = map[string]string{"hba_file": hbaConf, "ident_file": identConf, "hosts_file": hostsConf}

// unfit tells why a setting cannot stay, "" if it can. Includes that stay are followed.
func (r *confReader) unfit(file, name, value string) string {
	relative := !path.IsAbs(value)
	switch name {
	case "data_directory", "config_file":
		return "the copy has its own"
	case "external_pid_file":
		return "the copy must not overwrite the source's"
	case "hba_file", "ident_file", "hosts_file":
		standard := standardFiles[name]
		if relative && r.files[path.Clean(value)] != nil {
			return ""
		}
		if p, inside := r.belowData(value); inside && r.files[p] != nil {
			r.files[standard] = &ConfigFile{Path: standard, Mode: fileMode, Content: r.files[p].Content}
		}
		return "the copy reads its own " + standard
	case "log_directory", "stats_temp_directory":
		_, inData := r.belowData(value)
		if !filepath.IsLocal(value) && !(r.inPlace && !inData && (relative || r.pathExists(value))) {
			return "the source writes to that location"
		}
	case "unix_socket_directories":
		for d := range strings.SplitSeq(value, ",") {
			if d = strings.Trim(strings.TrimSpace(d), `"`); path.IsAbs(d) && !r.pathExists(d) {
				return "a directory may not exist where the copy runs"
			}
		}
	case "include", "include_if_exists":
		p := path.Join(path.Dir(file), value)
		if !relative || r.files[p] == nil {
			return r.notIncluded("file")
		}
		r.rewrite(p)
	case "include_dir":
		names := r.confsIn(path.Join(path.Dir(file), value))
		if !relative || len(names) == 0 {
			return r.notIncluded("directory")
		}
		for _, p := range names {
			r.rewrite(p)
		}
	}
	return ""
}

// notIncluded tells why an include directive is left out, and what became of its settings.
func (r *confReader) notIncluded(what string) string {
	if r.report.DataDirectory == "" {
		return "the copy does not have that " + what
	}
	return "the copy does not have that " + what + ", so any settings from it are at the end of postgresql.conf"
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

// missingTLSFiles lists the files without which the server would not start, if TLS is on.
func (r *confReader) missingTLSFiles() (missing []string) {
	if IsOff(r.settings["ssl"]) {
		return nil
	}
	for name, standard := range map[string]string{"ssl_cert_file": "server.crt", "ssl_key_file": "server.key", "ssl_ca_file": "", "ssl_crl_file": "",
		"ssl_dh_params_file": ""} {
		p, set := r.settings[name]
		if !set {
			p = standard
		}
		exists := r.files[path.Clean(p)] != nil
		if path.IsAbs(p) {
			exists = r.pathExists(p)
		}
		if p != "" && !exists {
			missing = append(missing, p)
		}
	}
	if dir := r.settings["ssl_crl_dir"]; dir != "" && !r.pathExists(dir) {
		missing = append(missing, dir)
	}
	slices.Sort(missing)
	return missing
}
