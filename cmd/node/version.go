package node

import (
	"runtime/debug"
	"strings"

	"everpage/chunk"
	"everpage/cluster/fsm"
)

// release is the release that this is, or will be. `make package VERSION=…` sets it for one that is published.
var release = "0.4.0-dev"

// Build says which build this is, and which data it can open.
type Build struct {
	Version string  `json:"version"`
	Commit  string  `json:"commit,omitempty"` // empty if it was not built in a checkout
	Time    string  `json:"commit_time,omitempty"`
	Formats Formats `json:"formats"`
}

// Formats are the newest formats that a release reads, and those that it writes. A release refuses newer ones.
type Formats struct {
	Cluster   uint32 `json:"cluster_state"`
	PageStore int    `json:"page_store"`
}

// ThisBuild is what this process runs.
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

// Version is the version of this build. Between releases it names the commit, too.
func Version() string { return ThisBuild().Version }
