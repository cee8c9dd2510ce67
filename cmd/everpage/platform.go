package main

import (
	"fmt"
	"strings"

	"github.com/spf13/cobra"
)

// linuxOnly lists the commands that run only on Linux, with the reason. An entry includes its subcommands.
var linuxOnly = map[string]string{
	"serve":                  "it runs a node",
	"node force-new-cluster": "it changes a node's data directory",
	"bench ingest":           "it runs a node's storage engine",
	"wal verify":             "it runs a node's storage engine",
	"import":                 "it runs a temporary standby",
	"clone":                  "clones use FUSE and namespaces",
	"mount":                  "clones use FUSE and namespaces",
	"primary":                "its data directory is a FUSE mount",
	"sql":                    "it starts clones",
	"rescue":                 "it starts a clone",
	"bisect":                 "it starts clones",
	"prove":                  "it starts a clone",
	// Elsewhere the guard against changing a publisher's slots would have no effect (datadir.SubscriptionGuard).
	"restore": "the data directory that it writes relies on /proc",
}

// checkPlatform refuses a command that does not run on the operating system goos.
func checkPlatform(cmd *cobra.Command, goos string) error {
	if goos == "linux" || cmd.HasSubCommands() { // a parent only prints its help
		return nil
	}
	for c := cmd; c.HasParent(); c = c.Parent() {
		if why, ok := linuxOnly[strings.TrimPrefix(c.CommandPath(), "everpage ")]; ok {
			return fmt.Errorf("%q requires Linux: %s; run it on a Linux machine", cmd.CommandPath(), why)
		}
	}
	return nil
}
