package node

import (
	"runtime/debug"
	"strings"

	"everpage/chunk"
	"everpage/cluster/fsm"
)

// release is the version of this source tree. `make package VERSION=…` overrides it.
var release = "0.9.0-dev"

// Build identifies a build of Everpage and the data formats that it supports.
type Build struct {
	Version string  `json:"version"`
	Commit  string  `json:"commit,omitempty"` // empty if it was not built in a checkout
	Time    string  `json:"commit_time,omitempty"`
	Formats Formats `json:"formats"`
}

// Formats lists the newest format versions that a build reads and writes. It rejects data in newer formats.
type Formats struct {
	Cluster   uint32 `json:"cluster_state"`
	PageStore int    `json:"page_store"`
}

// ThisBuild describes the running binary.
func ThisBuild() Build {
	b := Build{Version: release, Formats: Formats{Cluster: fsm.Format, PageStore: chunk.FormatVersion}}
	info, ok := debug.ReadBuildInfo()
	if !ok {
		return b
	}
	dirty := ""
	for _, s := range info.Settings {
		switch {
		case s.Key == "vcs.revision":
			b.Commit = s.Value
		case s.Key == "vcs.time":
			b.Time = s.Value
		case s.Key == "vcs.modified" && s.Value == "true":
			dirty = ".changed"
		}
	}
	if strings.HasSuffix(release, "-dev") && len(b.Commit) >= 12 {
		b.Version += "+" + b.Commit[:12] + dirty
	}
	return b
}

// Version returns the version of the running binary. A development version includes the commit, if that is known.
func Version() string { return ThisBuild().Version }
