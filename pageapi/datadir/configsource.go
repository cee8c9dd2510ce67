package datadir

import (
	"slices"
	"strings"

	"everpage/wal/pg"
)

// reportOf returns what the source reported about itself. It is zero if no node has asked the source.
func reportOf(files []ConfigFile) pg.Report {
	for _, f := range files {
		if f.Path == pg.ReportFile {
			return pg.ParseReport(f.Content)
		}
	}
	return pg.Report{}
}

// ConfigurationGaps describes what is not known of the source's configuration, and may therefore differ in a copy.
func (c *Cluster) ConfigurationGaps() (notes []string) {
	report := reportOf(c.Files)
	switch c.FilesKnown {
	case FilesOfBackup, FilesRefused:
		return []string{"the configuration files are those of the base backup: later changes by ALTER SYSTEM, an editor or pg_checksums are not in the copy"}
	case SettingsKnown:
		notes = append(notes, "the replication role may not read all of the primary's configuration, so pg_hba.conf, pg_ident.conf and settings that only "+
			"superusers see may be older or missing: GRANT pg_read_all_settings to it, and EXECUTE ON FUNCTION pg_read_binary_file(text, bigint, bigint, boolean); "+
			"files outside of the data directory also need pg_read_server_files")
	}
	if report.CustomUnknown {
		notes = append(notes, "custom settings (such as app.tenant) are missing if they are set only in files that could not be read or found: GRANT SELECT ON "+
			"pg_file_settings and EXECUTE ON FUNCTION pg_show_all_file_settings() to the replication role")
	}
	if len(report.PendingRestart) > 0 {
		notes = append(notes, "the source was waiting for a restart to apply new values of these settings, which the copy may have already: "+
			strings.Join(slices.Sorted(slices.Values(report.PendingRestart)), ", "))
	}
	return notes
}

// asConfigured returns c with the configuration that a copy takes: that of current unless it is nil, and the state of
// data checksums that the source reported with it. A copy's checksums are computed when its pages are read, so they do
// not depend on what the base backup had.
func asConfigured(c, current *Cluster) *Cluster {
	out := *c
	if current != nil {
		out.Files, out.FilesKnown = current.Files, current.FilesKnown
	}
	switch reportOf(out.Files).DataChecksums {
	case "on":
		out.Control.DataChecksumVersion = pg.ChecksumVersion
	case "off":
		out.Control.DataChecksumVersion = 0
	}
	return &out
}
