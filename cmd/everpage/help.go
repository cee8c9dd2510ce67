package main

import (
	"fmt"
	"strings"

	"github.com/spf13/cobra"
)

// Help lists commands in the order in which they are added: the most common ones come first.
func init() { cobra.EnableCommandSorting = false }

// addCommands adds all commands to the root, grouped by task.
func addCommands(root *cobra.Command, g *globals) {
	add := func(id, title string, commands ...*cobra.Command) {
		root.AddGroup(&cobra.Group{ID: id, Title: title + ":"})
		for _, c := range commands {
			c.GroupID = id
			root.AddCommand(c)
		}
	}
	add("setup", "Set up", newServe(g), newPrimary(g), newAttach(g), newImport(g), newDetach(g), newSource(g))
	add("monitor", "Monitor", newStatus(g), newInfo(g), newDoctor(g), newConsole(g))
	add("query", "Branch and query", newBranch(g), newClone(g), newSQL(g), newMount(g))
	add("recover", "Recover data", newChanges(g), newUndo(g), newDiff(g), newRow(g),
		newLSN(g), newBisect(g), newRescue(g), newRestore(g))
	add("inspect", "Inspect history", newRel(g), newPage(g), newWAL(g), newDU(g))
	add("storage", "Manage history and backups", newRetention(g), newKeep(g), newGC(g), newHistory(g), newBackup(g), newStore(g))
	add("verify", "Verify and repair", newProve(g), newVerify(g), newCheck(g), newRepair(g))
	add("cluster", "Manage the cluster", newNode(g), newCluster(g), newShard(g), newChunk(g), newCert(g))
	add("other", "Other commands", newBench(g), newVersion(g), newMan())
	root.SetHelpCommandGroupID("other")
	root.SetCompletionCommandGroupID("other")
	root.AddCommand(helpTopics()...)

	// List flags in our own way, do not offer "everpage clone [flags]" for a command that needs a subcommand, and
	// do not list help topics as if they were commands.
	full := strings.NewReplacer(
		"Flags:\n{{.LocalFlags.FlagUsages ", "{{ownFlags . ",
		".InheritedFlags.FlagUsages ", "describeFlags .InheritedFlags ",
		"Usage:{{if .Runnable}}", "Usage:{{if not .HasAvailableSubCommands}}",
		"Additional help topics:", `Help topics ("everpage help TOPIC"):`,
		"rpad .CommandPath .CommandPathPadding", "rpad .Name .NamePadding",
	).Replace(root.UsageTemplate())
	root.SetUsageTemplate("{{if .HasParent}}" + full + "{{else}}" + shortUsage(root) + "{{end}}")

	all := &cobra.Command{Use: "all", Short: "All commands and global flags"}
	all.SetHelpFunc(func(*cobra.Command, []string) {
		root.SetUsageTemplate(strings.Replace(full, ".HasExample", "false", 1))
		fmt.Fprint(root.OutOrStdout(), root.UsageString())
	})
	root.AddCommand(all)
}

// shortUsage returns the template for "everpage --help", which lists only the everyday commands.
func shortUsage(root *cobra.Command) string {
	text := "Usage:\n  everpage [command]\n\nExamples:\n{{.Example}}\n"
	for _, group := range [][]string{
		{"Set up and monitor", "serve", "primary", "attach", "status", "doctor", "console"},
		{"Recover data", "import", "changes", "undo", "rescue", "restore"},
		{"Branch and query", "branch", "clone", "sql"},
		{"Inspect pages and run a cluster", "page", "node"},
	} {
		text += "\n" + group[0] + ":\n"
		for _, name := range group[1:] {
			c, _, _ := root.Find([]string{name})
			text += fmt.Sprintf("  %-9s %s\n", c.Name(), c.Short)
		}
	}
	return text + `
Flags:
  -h, --help      show the help of any command
  -v, --version   show the version

"everpage help all" lists all commands, the global flags and the help topics.
`
}

// checksHelp ends the help of the four commands that look for faults.
const checksHelp = `

Related commands:

  doctor   configuration and health of the whole deployment; quick, so run it first
  prove    recovery: PostgreSQL starts from the history, and a sample of its tables is intact
  verify   the backup in the object store
  check    the page store on one node's disk`

// helpTopics describe what all commands have in common. "everpage help TOPIC" prints one.
func helpTopics() []*cobra.Command {
	return []*cobra.Command{{
		Use:   "environment",
		Short: "Environment variables",
		Long: `Most flags can also be set in the environment or in a YAML configuration file (--config). The
command line overrides the environment, which overrides the file. Some flags that delete data or
change what a command does, such as --abandon-mounts and the --mount of "everpage restore", are
read only from the command line.

A flag's variable is its name in upper case, with underscores for dashes and the prefix EVERPAGE_:
--wal-keep-size is EVERPAGE_WAL_KEEP_SIZE. Its key in the file is its name without the leading
dashes. One file can serve several commands; a key that no command knows is an error.

  EVERPAGE_SERVER     nodes to connect to (--server)
  EVERPAGE_SOURCE     source to use (--source); ignored by commands about the whole cluster
  EVERPAGE_TLS_CERT   client certificate (--tls-cert)
  EVERPAGE_CLONES     directory that holds the clones (--clones)
  EVERPAGE_CONFIG     configuration file (--config)
  PGTZ, TZ            time zone in which times are read and printed; PGTZ overrides TZ
  GOMEMLIMIT          soft memory limit of the Go runtime; overrides --memory

A node reads libpq's variables, such as PGPASSWORD, when it connects to the primary. See
"everpage attach --help".`,
	}, {
		Use:   "formats",
		Short: "Value formats",
		Long: `A size is a number of bytes, optionally with a unit: 50GB, 50G or 512MiB. As in postgresql.conf,
1GB is 1024MB; GiB means the same.

A duration is written as 90s, 1h30m, 7d or '1 month'. The unit m means minutes.

A time is written as PostgreSQL's log, psql or date print it, or as 18:35, 'yesterday 14:00',
'10 minutes ago', 2h (two hours ago) or now. A time without a zone is read in the zone of PGTZ, of
TZ, or of this machine, in that order. Times are printed in the same zone. A day without a time,
such as yesterday, means 00:00 on that day.

An LSN is written as in PostgreSQL: 0/16B3740. The state at an LSN includes every WAL record that
ends at or before it.

A recovery target is one of --lsn, --time, --xid and --name (a restore point). --before excludes
the target itself. "everpage lsn" shows the LSN to which a target resolves.

--branch takes the name of a branch, or selects a lineage: a numbered line of history, which a
failover or a restore in place forks. main is the current one, and "everpage info" lists them all.`,
	}, {
		Use:   "exit-codes",
		Short: "Exit codes",
		Long: `All commands use these exit codes, except "everpage wal fetch", which follows the rules of
PostgreSQL's restore_command:

  0   success
  1   failure that no other code describes
  2   invalid command line or configuration
  3   the requested object or target does not exist
  4   the target is below the horizon, or the history is not yet consistent
  5   a server is unreachable, or the request timed out
  6   verification failed
  7   later changes conflict with an undo; nothing was written`,
	}}
}
