package console

import (
	"fmt"
	"net/url"
	"slices"
)

// view is a command that the page may have run. None of them changes history: a clone is a server of its own, on this machine.
type view struct {
	command   []string
	flags     []string // that the page may set
	arguments []string // that it has to give, in this order
	repeated  string   // a last argument, which it may give any number of times
	effect    effect
	output    output
}

// effect is what a view's command does. Anything but a read requires a POST.
type effect int

const (
	reads effect = iota
	probes
	startsClones
)

// output is what a view's command produces.
type output int

const (
	printsJSON output = iota
	printsBytes
	writesScript // to the path that the server gives to --file, and prints a report in JSON
)

var moment = []string{"lsn", "branch"}

var views = map[string]view{
	"sources":   {command: []string{"source", "list"}},
	"branches":  {command: []string{"branch", "list"}},
	"status":    {command: []string{"status"}},
	"info":      {command: []string{"info"}},
	"nodes":     {command: []string{"node", "list"}},
	"shards":    {command: []string{"shard", "list"}},
	"shard":     {command: []string{"shard", "show", "--top=5"}, arguments: []string{"shard"}},
	"doctor":    {command: []string{"doctor"}, effect: probes}, // it writes an object to the object store, and removes it
	"clones":    {command: []string{"clone", "list"}},
	"clone":     {command: []string{"clone", "create"}, flags: moment, arguments: []string{"name"}, effect: startsClones},
	"lsn":       {command: []string{"lsn"}, flags: []string{"time", "lsn", "xid", "name", "branch", "before"}},
	"moment":    {command: []string{"lsn"}, flags: []string{"branch"}, arguments: []string{"text"}},
	"activity":  {command: []string{"wal", "stats"}, flags: []string{"from", "to", "steps", "top", "branch"}},
	"relations": {command: []string{"rel", "list"}, flags: moment},
	"usage":     {command: []string{"du", "--top=0"}},
	"versions":  {command: []string{"page", "history"}, flags: []string{"lsn", "branch", "limit"}, arguments: []string{"rel", "block"}},
	"page":      {command: []string{"page", "get"}, flags: moment, arguments: []string{"rel", "block"}},
	"bytes":     {command: []string{"page", "get", "--format=raw"}, flags: moment, arguments: []string{"rel", "block"}, output: printsBytes},
	"changes":   {command: []string{"changes", "--limit=200"}, flags: []string{"from", "to", "branch"}},
	"writers":   {command: []string{"changes", "--limit=200"}, flags: []string{"from", "to"}, arguments: []string{"table"}, effect: startsClones},
	"rows":      {command: []string{"changes"}, flags: []string{"xid", "episode", "branch", "limit"}, effect: startsClones},
	"row": {
		command: []string{"row", "history"}, flags: []string{"from", "to", "limit"},
		arguments: []string{"table"}, repeated: "key", effect: startsClones,
	},
	// undo refuses --into and --apply together with --file, even if they come from the environment or a file.
	"script": {
		command: []string{"undo", "--limit=20"},
		flags: []string{
			"episode", "xid", "branch", "table",
			"merge", "add-back", "skip-transactions", "skip-conflicts", "empty-new-tables", "revert-definitions",
			"trust-keys", "settings-of", "accept",
		},
		effect: startsClones, output: writesScript,
	},
}

// args is the command line of a view. What the page gives can't become another flag. Every view takes a source.
func (v view) args(given url.Values) ([]string, error) {
	args := slices.Clone(v.command)
	flags := append([]string{"source"}, v.flags...)
	for _, f := range flags {
		for _, value := range given[f] {
			if value != "" {
				args = append(args, "--"+f+"="+value)
			}
		}
	}
	for name := range given {
		isRepeated := v.repeated != "" && name == v.repeated
		if !slices.Contains(flags, name) && !slices.Contains(v.arguments, name) && !isRepeated {
			return nil, fmt.Errorf("%s: unknown field", name)
		}
	}
	args = append(args, "--")
	for _, a := range v.arguments {
		if given.Get(a) == "" {
			return nil, fmt.Errorf("%s is required", a)
		}
		args = append(args, given.Get(a))
	}
	return append(args, given[v.repeated]...), nil
}
