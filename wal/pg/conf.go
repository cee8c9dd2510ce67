package pg

import (
	"fmt"
	"slices"
	"strconv"
	"strings"
)

// ParseSetting reads one line of a configuration file (guc-file.l): name = 'value', where the equals sign and the
// quotes are optional. The name is returned in lower case. ok is false for comments, blank lines and malformed lines.
func ParseSetting(line string) (name, value string, ok bool) {
	s := strings.TrimSpace(line)
	end := strings.IndexFunc(s, func(c rune) bool {
		return !(c >= 'a' && c <= 'z' || c >= 'A' && c <= 'Z' || c >= '0' && c <= '9' || c == '_' || c == '.' || c == '$' || c >= 0x80)
	})
	if end <= 0 || s[0] >= '0' && s[0] <= '9' {
		return "", "", false
	}
	name, s = SettingName(s[:end]), strings.TrimSpace(s[end:])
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
	if value, ok = unquoteSetting(s[1:]); !ok {
		return "", "", false
	}
	return name, value, true
}

// SettingName folds a setting's name as the server does: only ASCII letters have a case.
func SettingName(name string) string {
	b := []byte(name)
	for i, c := range b {
		if c >= 'A' && c <= 'Z' {
			b[i] = c + 'a' - 'A'
		}
	}
	return string(b)
}

// unquoteSetting reads a value from behind its opening quote (DeescapeQuotedString).
func unquoteSetting(s string) (string, bool) {
	var v strings.Builder
	for i := 0; i < len(s); i++ {
		switch {
		case s[i] == '\\' && i+1 < len(s):
			i++
			digits := len(s[i:]) - len(strings.TrimLeft(s[i:], "01234567"))
			if digits > 0 {
				digits = min(digits, 3)
				n, _ := strconv.ParseUint(s[i:i+digits], 8, 16) // three octal digits always fit
				v.WriteByte(byte(n))
				i += digits - 1
			} else if letter := strings.IndexByte("bfnrt", s[i]); letter >= 0 {
				v.WriteByte("\b\f\n\r\t"[letter])
			} else {
				v.WriteByte(s[i])
			}
		case s[i] == '\'' && i+1 < len(s) && s[i+1] == '\'':
			i++
			v.WriteByte('\'')
		case s[i] == '\'':
			return v.String(), true
		default:
			v.WriteByte(s[i])
		}
	}
	return "", false
}

var settingQuoter = strings.NewReplacer(`\`, `\\`, `'`, `''`, "\n", `\n`, "\r", `\r`)

// SettingLine returns the line of a configuration file that gives a setting a value.
func SettingLine(name, value string) string {
	return fmt.Sprintf("%s = '%s'\n", name, settingQuoter.Replace(value))
}

// ReportFile is the name under which a Report is kept among a server's configuration files. The server has no such
// file.
const ReportFile = "everpage.report.conf"

// ReportedSection begins the part of postgresql.auto.conf that is made from pg_settings, where the files cannot be
// read.
const ReportedSection = "# What the server ran with. The role that follows it may not read its files.\n"

// Origins of a ReportedSetting other than a file.
const (
	FromCommandLine = "the command line"
	FromEnvironment = "the environment"
)

// Report is what a running server says about itself that neither its WAL nor the files in its data directory show.
type Report struct {
	DataDirectory string // empty if the role may not see it
	ConfigFile    string // likewise
	DataChecksums string // the value of data_checksums; pg_checksums changes it without writing WAL
	// CustomUnknown is set if the role may not read pg_file_settings. Custom settings are not in pg_settings, so only
	// those are known whose names appear in a known file.
	CustomUnknown bool
	// PendingRestart names the settings whose value in the files takes effect only when the server restarts.
	PendingRestart []string
	// Unloaded names the files that were changed after the server had loaded them, relative to the data directory. What
	// was loaded can no longer be read from them, so Settings decides.
	Unloaded []string
	Settings []ReportedSetting
	// SortOrder is how the server has sorted a fixed list of strings, in an internal encoding. It may be empty.
	SortOrder string
}

// ReportedSetting is a server-wide setting that is in force.
type ReportedSetting struct {
	Name, Value string
	Origin      string // the absolute path of a file, FromCommandLine or FromEnvironment
}

// The keys of a formatted Report that are not settings of the server.
const (
	reportOrigin        = "everpage.origin" // of the lines that follow
	reportCustomUnknown = "everpage.custom_unknown"
	reportPending       = "everpage.pending_restart"
	reportSortOrder     = "everpage.sort_order"
	reportUnloaded      = "everpage.unloaded" // a line for each file
)

// Format returns the report in the syntax of a configuration file.
func (r Report) Format() []byte {
	var b strings.Builder
	b.WriteString("# What the server reported to Everpage. PostgreSQL does not read this file.\n")
	b.WriteString(SettingLine("data_directory", r.DataDirectory))
	b.WriteString(SettingLine("config_file", r.ConfigFile))
	b.WriteString(SettingLine("data_checksums", r.DataChecksums))
	b.WriteString(SettingLine(reportCustomUnknown, strconv.FormatBool(r.CustomUnknown)))
	b.WriteString(SettingLine(reportPending, strings.Join(r.PendingRestart, " ")))
	for _, file := range r.Unloaded {
		b.WriteString(SettingLine(reportUnloaded, file))
	}
	if r.SortOrder != "" { // before the first origin, or it would be read as a setting
		b.WriteString(SettingLine(reportSortOrder, r.SortOrder))
	}
	origin := ""
	for _, s := range r.Settings {
		if s.Origin != origin {
			origin = s.Origin
			b.WriteString(SettingLine(reportOrigin, origin))
		}
		b.WriteString(SettingLine(s.Name, s.Value))
	}
	return []byte(b.String())
}

// ParseReport reads what Format wrote. It ignores keys that it does not know.
func ParseReport(content []byte) (r Report) {
	origin := ""
	for line := range strings.Lines(string(content)) {
		switch name, value, ok := ParseSetting(line); {
		case !ok:
		case name == reportOrigin:
			origin = value
		case origin != "":
			r.Settings = append(r.Settings, ReportedSetting{name, value, origin})
		case name == "data_directory":
			r.DataDirectory = value
		case name == "config_file":
			r.ConfigFile = value
		case name == "data_checksums":
			r.DataChecksums = value
		case name == reportCustomUnknown:
			r.CustomUnknown = value == "true"
		case name == reportSortOrder:
			r.SortOrder = value
		case name == reportUnloaded:
			r.Unloaded = append(r.Unloaded, value)
		case name == reportPending && value != "":
			r.PendingRestart = strings.Fields(value)
		}
	}
	return r
}

// WithoutCustomSettings removes the settings with a qualified name, such as app.secret, from a configuration file.
func WithoutCustomSettings(path string, content []byte) []byte {
	if path == ReportFile {
		report := ParseReport(content)
		report.Settings = slices.DeleteFunc(report.Settings, func(s ReportedSetting) bool { return strings.Contains(s.Name, ".") })
		return report.Format()
	}
	if strings.HasPrefix(path, "pg_") || !strings.HasSuffix(path, ".conf") { // the name of a user map may have a dot
		return content
	}
	kept := []byte{}
	for line := range strings.Lines(string(content)) {
		if name, _, ok := ParseSetting(line); !ok || !strings.Contains(name, ".") {
			kept = append(kept, line...)
		}
	}
	return kept
}
