package main

import (
	"fmt"
	"maps"
	"regexp"
	"slices"
	"strings"

	"github.com/spf13/cobra"
	"github.com/spf13/pflag"

	"everpage/cmd/internal/hint"
	"everpage/cmd/internal/values"
	"everpage/cmd/node"
)

// This file finds the keys of a node's configuration file that have no effect on the node. One file may serve several
// commands, so such a key is accepted. It counts as a mistake only if no command reads it from a file, or if it is easily
// taken for a setting that the node lacks.

// lookalike is a key of serve that is easily confused with a key of another command.
type lookalike struct {
	key  string
	with string // a setting without which it cannot be meant; may be empty
}

var lookalikes = map[string]lookalike{
	"primary":       {key: "attach-primary"},
	"password-file": {key: "attach-password-file", with: "attach-primary"},
	"port":          {key: "listen"},
	"disk":          {key: "disk-budget"},
	"name":          {key: "node"},
	"from-store":    {key: "store"},
}

// clientKeys are the global flags that say nothing about a node.
var clientKeys = []string{"server", "source", "output", "quiet"}

// prerequisite matches the description of a flag that has no effect without another.
var prerequisite = regexp.MustCompile(`^with --([a-z-]+):`)

// nodeFile is the configuration file of serve, whose flags have been completed.
type nodeFile struct {
	serve  *cobra.Command
	values map[string]fileValue
	typed  map[string]bool // the flags of the command line
}

// unused lists the keys that have no effect. Those with the same explanation are listed together.
func (n nodeFile) unused() (list []node.UnusedSetting) {
	for _, key := range slices.Sorted(maps.Keys(n.values)) {
		reason, remedy := n.explain(key)
		if reason == "" {
			continue
		}
		i := slices.IndexFunc(list, func(u node.UnusedSetting) bool { return u.Reason == reason && u.Remedy == remedy })
		if i < 0 {
			i = len(list)
			list = append(list, node.UnusedSetting{Reason: reason, Remedy: remedy})
		}
		list[i].Keys = append(list[i].Keys, key)
	}
	return list
}

// explain returns why a key has no effect, or "" if it has one. It returns a remedy if the key is probably a mistake.
func (n nodeFile) explain(key string) (reason, remedy string) {
	own := n.serve.Flags().Lookup(key)
	if own == nil {
		return n.explainForeign(key)
	}
	variable, _, inEnvironment := fromEnv(key)
	needs := prerequisite.FindStringSubmatch(own.Usage)
	switch {
	case !isReadFromFile(own):
		return "read only from the command line", "remove the key, or give it as a flag"
	case slices.Contains(clientKeys, key):
		return "for the commands that connect to a node", ""
	case n.typed[key]:
		return "overridden on the command line", ""
	case inEnvironment:
		return "overridden by " + variable, ""
	case needs != nil && !n.isSet(needs[1]):
		return "requires the key " + needs[1], ""
	}
	return "", ""
}

// explainForeign is explain for a flag that serve does not have.
func (n nodeFile) explainForeign(key string) (reason, remedy string) {
	owners, readers := commandsWith(n.serve.Root(), key)
	if len(readers) > 0 {
		reason = "a setting of " + someCommands(readers)
	} else {
		reason = "a flag of " + someCommands(owners) + ", read only from the command line"
	}
	meant, ok := lookalikes[key]
	switch {
	case ok && !n.isSet(meant.key) && (meant.with == "" || n.isSet(meant.with)):
		return reason, fmt.Sprintf("if you meant %s, use that key instead, and restart the node", meant.key)
	case len(readers) > 0:
		return reason, ""
	case slices.Contains(owners, setRetention):
		return reason, "no key of a node does this, so remove it from the file, and run: " + n.retentionCommand()
	}
	return reason, "no key of a node does this, so remove it from the file, and give it to that command as a flag"
}

func (n nodeFile) isSet(flag string) bool {
	f := n.serve.Flags().Lookup(flag)
	return f.Changed && f.Value.String() != ""
}

const setRetention = "everpage retention set"

// retentionCommand returns the command that applies the file's flags of "everpage retention set".
func (n nodeFile) retentionCommand() string {
	text := setRetention
	for _, key := range []string{"daily", "monthly", "timezone", "wal"} {
		if value, ok := n.values[key]; ok {
			text += " --" + key + " " + hint.Quote(strings.Join(value, ","))
		}
	}
	return text + " --source default"
}

// isReadFromFile reports whether the environment and the configuration file can set a flag.
func isReadFromFile(f *pflag.Flag) bool {
	return f.Name != "config" && f.Name != "help" && f.Annotations[values.CommandLineOnly] == nil
}

// commandsWith returns the commands at or below c that have a flag, and those of them that read it from a file.
func commandsWith(c *cobra.Command, flag string) (owners, readers []string) {
	if f := c.LocalFlags().Lookup(flag); f != nil {
		owners = append(owners, c.CommandPath())
		if isReadFromFile(f) {
			readers = append(readers, c.CommandPath())
		}
	}
	for _, sub := range c.Commands() {
		subOwners, subReaders := commandsWith(sub, flag)
		owners = append(owners, subOwners...)
		readers = append(readers, subReaders...)
	}
	return owners, readers
}

// someCommands names the first of some commands.
func someCommands(paths []string) string {
	if len(paths) == 1 {
		return `"` + paths[0] + `"`
	}
	return `"` + paths[0] + `" and other commands`
}

// unknownKey is the error for a key that no command has. It suggests keys of the command that is running: those that
// contain it as a word, as attach-retention does retention, or else those that are spelled almost like it.
func unknownKey(cmd *cobra.Command, file, key string) error {
	spelled := strings.ToLower(strings.ReplaceAll(strings.TrimLeft(key, "-"), "_", "-"))
	var similar []string
	cmd.Flags().VisitAll(func(f *pflag.Flag) {
		if !f.Hidden && strings.HasSuffix("-"+f.Name, "-"+spelled) {
			similar = append(similar, f.Name)
		}
	})
	if len(similar) == 0 {
		for _, flag := range similarFlags(cmd, spelled) {
			similar = append(similar, strings.TrimPrefix(flag, "--"))
		}
	}
	return fmt.Errorf("%s: unknown key %q; keys are flag names without the leading dashes%s", file, key, didYouMean(similar))
}
