package datadir

import "everpage/wal/pg"

// reportOf returns what the source reported about itself. It is zero if no node has asked the source.
func reportOf(files []ConfigFile) pg.Report {
	for _, f := range files {
		if f.Path == pg.ReportFile {
			return pg.ParseReport(f.Content)
		}
	}
	return pg.Report{}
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
