package main

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"hash/crc32"
	"os"
	"path/filepath"
	"time"

	"github.com/spf13/cobra"
	"github.com/spf13/pflag"

	"everpage/cmd/compute/replay"
	"everpage/cmd/everpage/internal/backupimport"
	"everpage/cmd/internal/hint"
	"everpage/cmd/internal/restorecmd"
	"everpage/cmd/internal/values"
	"everpage/pageapi"
	pb "everpage/pageapi/pagepb/everpage/v1"
	"everpage/wal/pg"
	"everpage/wal/stream"
)

type importFlags struct {
	backupimport.Options
	from, to string
	dryRun   bool
}

func newImport(g *globals) *cobra.Command {
	var o importFlags
	c := &cobra.Command{
		Use:   "import [DIR]",
		Short: "Make a history from a base backup and a WAL archive",
		Long: `Make a history from a base backup that ended before the accident, and the WAL archived since. A
temporary standby replays them on a private copy, and the nodes follow it. This requires PostgreSQL
of the backup's major version, and space for the copy. The backup and the archive are only read, and
without --primary the primary is never contacted.

DIR is a backup in plain or tar format, one of Barman or barman-cloud, or a disk snapshot.
--pgbackrest instead restores the newest backup that ended before --from. The default is 24 hours
before --to or now, or else the oldest backup.

Before it copies anything, the command tries the archive, the executables and the disk space, and
prints its plan. If several timelines have commits of their own, it lists them and stops, unless
--timeline or --primary decides.

The source must have no history, or one that was imported: running the command again continues where
that ends. A later "everpage attach" also continues it, and ends --follow. If the archive has a hole
or a damaged segment, the history ends there and the command fails. The parents of --work-dir must
belong to accounts that you trust.`,
		Example: `  everpage import /backups/base --restore-command 'cp /backups/wal/%f %p'
  everpage import --pgbackrest main --from 'yesterday 14:00'
  everpage import --pgbackrest main --primary 'host=db.example user=replicator' --dry-run
  everpage import --pgbackrest billing --source billing --follow`,
		Args: cobra.MaximumNArgs(1),
		RunE: func(cmd *cobra.Command, args []string) error {
			if err := o.complete(args); err != nil {
				return usageError{err}
			}
			o.Command = func(v backupimport.Variant) string { return importCommand(cmd, args, v) }
			if o.dryRun {
				return planImport(cmd, g, o.Options)
			}
			return runImport(cmd, g, o.Options)
		},
	}
	f := c.Flags()
	f.StringVar(&o.Replay.RestoreCommand, "restore-command", "", "shell `command` that copies the archived file %f to %p (default: use only the WAL in DIR)")
	f.StringVar(&o.Stanza.Name, "pgbackrest", "", "import from this `stanza` of pgBackRest")
	f.StringVar(&o.Stanza.Config, "pgbackrest-config", "", "configuration `file` of pgBackRest")
	f.UintVar(&o.Stanza.Repo, "repo", 0, "`number` of the pgBackRest repository (default: all)")
	f.StringVar(&o.Set, "set", "", "`label` of the pgBackRest backup, instead of --from")
	f.StringVar(&o.from, "from", "", "`time` that the history must reach back to, with --pgbackrest")
	f.StringVar(&o.to, "to", "", "`time` or LSN at which the history ends (default: the end of the archive)")
	f.BoolVar(&o.Replay.Follow, "follow", false, "keep importing WAL as it is archived")
	f.Uint32Var(&o.Replay.Timeline, "timeline", 0, "`number` of the timeline to follow (default: the one that has all commits)")
	f.StringVar(&o.Replay.Primary, "primary", "", "`conninfo` of a replication connection to the primary, to get its timeline and the WAL that is not archived yet")
	f.BoolVar(&o.Replay.Snapshot, "snapshot", false, "DIR is an atomic snapshot of a running server's disks, including pg_wal")
	f.BoolVar(&o.KeepCopy, "keep-copy", false, "keep the temporary copy, so that the next import need not copy the backup again")
	f.BoolVar(&o.dryRun, "dry-run", false, "print the plan, and import nothing")
	f.StringVar(&o.Replay.Dir, "work-dir", "", "empty `directory` for the temporary copy (default: in /var/lib for root, else in ~/.local/state/everpage)")
	f.StringVar(&o.Listen, "listen", "", "`host[:port]` of this machine to which remote nodes connect, with TLS (default: loopback)")
	f.StringVar(&o.Replay.Bin, "pg-bin", "", "`directory` of the PostgreSQL executables (default: located by major version)")
	f.StringVar(&o.Replay.User, "user", "", "`account` that runs the temporary standby, when root runs this command (default: postgres)")
	f.StringVar(&o.Replay.Libraries, "preload", "", "`libraries` with custom WAL resource managers (default: those that the backup preloads)")
	// Other commands have settings of these names, and a snapshot is a claim about one directory.
	commandLineOnly(f, "listen", "restore-command", "primary", "dry-run", "keep-copy", "snapshot")
	return c
}

// checkCombination refuses flags that contradict each other.
func (o *importFlags) checkCombination() error {
	r := &o.Replay
	switch stanza := o.Stanza.Name != ""; {
	case stanza == (r.Backup != ""):
		return errors.New("specify either the directory of a base backup or --pgbackrest STANZA")
	case stanza && r.RestoreCommand != "":
		return errors.New("--restore-command cannot be used with --pgbackrest")
	case stanza && r.Snapshot:
		return errors.New("--snapshot cannot be used with --pgbackrest")
	case !stanza && (o.from != "" || o.Set != "" || o.Stanza.Repo != 0):
		return errors.New("--from, --set and --repo require --pgbackrest; the history of a directory begins where its backup ends")
	case o.from != "" && o.Set != "":
		return errors.New("--from cannot be used with --set")
	case r.Follow && o.to != "":
		return errors.New("--follow cannot be used with --to")
	case r.Primary != "" && r.Follow:
		return errors.New(`--follow cannot be used with --primary; to follow the primary, run "everpage attach" after the import`)
	case r.Primary != "" && r.Timeline != 0:
		return errors.New("--timeline cannot be used with --primary, which decides the timeline")
	case !stanza && (r.Follow || r.RestoreCommand != ""):
		return restorecmd.Check(r.RestoreCommand)
	}
	return nil
}

// complete checks the flags, and fills in the options that derive from them.
func (o *importFlags) complete(args []string) (err error) {
	if len(args) > 0 {
		o.Replay.Backup = args[0]
	}
	if err := o.checkCombination(); err != nil {
		return err
	}
	if o.Replay.Primary != "" {
		if err := stream.CheckConninfo(o.Replay.Primary); err != nil {
			return fmt.Errorf("--primary: %w", err)
		}
	}
	if o.Stanza.Config != "" {
		if o.Stanza.Config, err = filepath.Abs(o.Stanza.Config); err != nil {
			return err
		}
	}
	to := &o.Replay.To
	to.LSN, _ = pg.ParseLSN(o.to) // otherwise it is a time
	if to.LSN == 0 {
		if err := parseImportTime("--to", o.to, &to.Time); err != nil {
			return err
		}
	}
	if err := parseImportTime("--from", o.from, &o.From); err != nil {
		return err
	}
	if !to.Time.IsZero() && o.From.After(to.Time) {
		return errors.New("--from is later than --to")
	}
	return nil
}

func parseImportTime(flag, text string, t *time.Time) error {
	if text == "" {
		return nil
	}
	var reading values.Reading
	written, err := values.ParseTime(text)
	if err == nil {
		reading, err = written.Resolve(values.Context{Now: time.Now(), Zone: values.CallerZone, PrimaryZones: func() []*time.Location { return nil }})
	}
	if err != nil {
		return fmt.Errorf("%s: %w", flag, err)
	}
	if *t = reading.At; !reading.Explicit {
		fmt.Fprintf(os.Stderr, "%s is %s%s\n", flag, values.Time(pg.TimestampOf(*t)), reading.Note)
	}
	return nil
}

func planImport(cmd *cobra.Command, g *globals, o backupimport.Options) error {
	var plan *backupimport.Plan
	err := withImportClients(cmd.Context(), g, o, func(o backupimport.Options) (err error) {
		plan, err = backupimport.DryRun(cmd.Context(), o)
		return err
	})
	if err != nil {
		return err
	}
	return g.printf(cmd.OutOrStdout(), plan, "%snothing was imported; run the command without --dry-run\n", plan)
}

func runImport(cmd *cobra.Command, g *globals, o backupimport.Options) error {
	var r *backupimport.Result
	err := withImportClients(cmd.Context(), g, o, func(o backupimport.Options) (err error) {
		r, err = backupimport.Run(cmd.Context(), o)
		return err
	})
	if r == nil {
		return err
	}
	return errors.Join(err, g.printf(cmd.OutOrStdout(), r, "%s", g.hint(describeImport(r))))
}

// withImportClients calls fn with the options that need the cluster or the terminal filled in.
func withImportClients(ctx context.Context, g *globals, o backupimport.Options, fn func(backupimport.Options) error) (err error) {
	if err := awaitNode(ctx, g); err != nil {
		return err
	}
	if err := g.pinSource(ctx); err != nil {
		return err
	}
	o.Source, o.Timeout = cmp.Or(g.source, pageapi.DefaultSource), g.timeout
	if o.Client, err = g.clientFor(o.Source); err != nil {
		return err
	}
	defer o.Client.Close()
	if o.Cluster, err = g.clientFor(pageapi.DefaultSource); err != nil {
		return err
	}
	defer o.Cluster.Close()
	// The name is the same for each run, so that one removes what a killed one left.
	name := fmt.Sprintf("everpage-import-%s-%08x", o.Source, crc32.ChecksumIEEE([]byte(g.server)))
	o.Replay.Dir = cmp.Or(o.Replay.Dir, filepath.Join(filepath.Dir(defaultClones()), name))
	o.Attach = func(ctx context.Context, req *pb.AttachRequest) error {
		_, _, err := attach(ctx, g, o.Client, req)
		return err
	}
	p, current := newProgress(os.Stderr, g.quiet), ""
	defer p.Done()
	o.Progress = func(step string, done, total int64, detail string) {
		if step != current {
			current, p.started = step, time.Now()
		}
		p.Show(step, done, total, detail)
	}
	o.Note = func(text string) {
		p.Done()
		fmt.Fprintln(os.Stderr, g.hint(text))
	}
	if o.Stanza.Name == "" && o.Replay.RestoreCommand == "" && o.Replay.Primary == "" {
		o.Note("without --restore-command, only the WAL in the backup is imported")
	}
	return fn(o)
}

// importCommand implements backupimport.Options.Command. It does not repeat a password.
func importCommand(cmd *cobra.Command, args []string, v backupimport.Variant) string {
	line := "everpage import --source " + v.Source
	for _, arg := range args {
		line += " " + hint.Quote(arg)
	}
	cmd.Flags().Visit(func(f *pflag.Flag) {
		value := f.Value.String()
		switch {
		case f.Name == "source", v.Set != "" && (f.Name == "from" || f.Name == "set"):
		case f.Name == "primary" && len(stream.ConninfoSecrets(value)) > 0:
			line += " --primary=CONNINFO"
		default:
			line += " --" + f.Name + "=" + hint.Quote(value)
		}
	})
	if v.Set != "" {
		line += " --set=" + v.Set
	}
	if v.Snapshot {
		line += " --snapshot"
	}
	return line
}

func describeImport(r *backupimport.Result) string {
	text, changes := fmt.Sprintf("the history extends from %s to %s\n", r.OldestLSN, r.NewestLSN), ""
	if r.OldestTime == "" {
		text += "it contains no commit\n"
	} else {
		text += fmt.Sprintf("first commit  %s\nlast commit   %s\n", r.OldestTime, r.NewestTime)
		changes = fmt.Sprintf("to find the accident, run:\n  everpage changes --from %s\n", r.OldestLSN)
	}
	switch r.End {
	case backupimport.EndArchive:
		if r.EndProbed {
			text += "the archive cannot be listed, so a long hole is not ruled out: " + replay.Probed + "\n" +
				"compare the end of the history with the newest WAL that your backup tool reports\n"
		}
		text += "if the accident was later, it may not be archived yet: run this command again with --primary CONNINFO,\n" +
			"or after SELECT pg_switch_wal() on the primary\n"
	case backupimport.EndHole:
		text += "if the accident was after the hole, import a backup from after it into a new --source\n"
	case backupimport.EndAttach:
		text += "the source now follows the server that was attached\n"
	}
	return text + changes
}
