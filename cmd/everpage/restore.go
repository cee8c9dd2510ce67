package main

import (
	"errors"

	"github.com/spf13/cobra"
	"github.com/spf13/pflag"

	"everpage/cmd/compute/restore"
	"everpage/cmd/internal/values"
)

func newRestore(g *globals) *cobra.Command {
	r := &restoreFlags{g: g}
	c := &cobra.Command{
		Use:   "restore DIR [--lsn L | --time T | --xid X | --name N]",
		Short: "Write a data directory as of any point in time",
		Long: `Write a data directory as of a recovery target, by default the latest commit. An unmodified
PostgreSQL of the same major version starts on it immediately, without recovery. Transactions that
were in progress at the target count as rolled back. Prepared transactions are preserved and can be
committed.

DIR must be empty, apart from lost+found, or not exist. pg_control is written last, so a server
cannot start on an incomplete copy. Tablespaces are written to DIR.tablespaces/OID unless
--tablespace-mapping specifies another location. A mapping such as /mnt/fast=/mnt/fast restores a
tablespace to its original location, which must be empty. --waldir puts the WAL on another disk.

The copy has the primary's settings as of the target, but does not act on other servers by itself.
It listens on localhost only. Archiving, standbys, subscriptions and the background jobs of
extensions such as pg_cron are disabled in postgresql.auto.conf, and DROP SUBSCRIPTION cannot reach
a publisher. Each difference is printed, with the command that reverts it.

With --in-place the copy is meant to replace the primary, and keeps all settings. Stop the primary
and start the copy at its address. The cluster then streams from the copy immediately, without a new
base backup. Changes that the old primary made after the target remain readable on the old lineage
(see "everpage info"). Regardless of the retention policy, the target is retained for 7 days, or
until the cluster streams from the copy. A copy without a target waits for "everpage attach" if the
old primary has committed more.` + restoreReplaceHelp + restoreTakeOverHelp + `

With --standby the directory is a new standby, starting at the last checkpoint. The primary is not
involved until the standby starts streaming. The standby receives WAL from the server that --primary
specifies, and from Everpage. If the WAL since that checkpoint has been removed, nothing is written;
run CHECKPOINT on the primary first.

With --mount the command returns as soon as a server can start, whatever the size of the database.
DIR is a FUSE mount whose data is stored in DIR.everpage. Pages arrive in the background, first
those that the server is missing. Until all have arrived, reads wait while no node is reachable;
"everpage status" shows the progress. Afterwards, while the server is stopped, --unmount leaves an
ordinary directory without copying. After a reboot, "everpage clone supervise" or --remount makes
DIR available again, and no server can start on it before that. Once a take-over has replaced the
primary on DIR, the mount stops its server, and --remount fails unless --allow-replaced is given.

With --disk a mounted server stays within that size, and always reads its other pages from the
nodes. A primary requires --take-over and an object store, and gets smaller WAL settings unless the
size exceeds four times max_wal_size. A standby requires that size, and fetches all pages once it is
promoted, unless it has --keep-limit. With --remount, --disk changes the size while the server runs;
"all" fetches all pages and cannot be undone.

A damaged page makes the command fail, except with --mount, where only reads of that page fail.
--salvage first reads all pages, and writes zeros for those whose damage is proven. It lists them
and the indexes to rebuild, and then exits with code 1. It fails if a page is merely unreachable, or
if the commit log or multixacts are damaged. With --unmount it completes a damaged mount likewise.

If this machine may sort text differently from the primary, because it has another C library or ICU,
the command marks the affected indexes invalid, and prints the REINDEX that the copy needs. With
--in-place or --standby it marks none, and requires --allow-different-sort-order if the order
provably differs.

PostgreSQL does not run as root. If root runs this command, the files are assigned to the owner of
DIR, or of the directory in which DIR is created.` + restoreFromStoreHelp,
		Example: `  everpage restore /srv/before-the-accident --time '2026-03-01 12:00:00+00'
  everpage restore /srv/before-the-delete --xid 4711 --before
  everpage restore /srv/postgres-new --time '10 minutes ago' --in-place
  everpage restore /srv/postgres --in-place --replace
  everpage restore /srv/standby --standby --primary 'host=db.example user=replicator'
  everpage restore /srv/postgres --in-place --take-over --mount
  everpage restore /srv/postgres --in-place --take-over --mount --disk 100GB --dry-run
  everpage restore /srv/postgres --in-place --take-over --mount --disk 100GB --advertise db2:5432
  everpage restore /srv/postgres --remount --disk 200GB
  everpage restore /srv/reports --standby --mount --disk 20GB --primary 'host=db.example'
  everpage restore /srv/copy --from-store s3://backups/everpage --store-key-file store.keys
  everpage restore /srv/copy --lsn 0/16B3740 --tablespace-mapping /mnt/fast=/mnt/copy`,
		Args: cobra.ExactArgs(1),
		PreRunE: func(cmd *cobra.Command, args []string) error {
			r.Dir = args[0]
			if r.dryRun && (r.remount || r.unmount || r.Replace || cmd.Flags().Changed(fromStoreFlag)) {
				return usageError{errors.New("--dry-run cannot be used with --remount, --unmount, --replace or --from-store")}
			}
			if err := r.checkReplaceFlags(); err != nil {
				return usageError{err}
			}
			if cmd.Flags().Changed(fromStoreFlag) {
				r.announceTask(cmd.Flags().Changed("jobs"))
				return r.checkFromStore()
			}
			if r.Replace { // run checks the others, once it has claimed the directory
				return nil
			}
			return r.checkFlags()
		},
		RunE: r.run,
	}
	r.at.allFlags(c.Flags())
	r.mountFlags(c.Flags())
	r.successorFlags(c.Flags())
	c.Flags().StringArrayVarP(&r.mappings, "tablespace-mapping", "T", nil, "relocate a tablespace, given as `OLD=NEW` directories (can be repeated)")
	c.Flags().StringVar(&r.WALDir, "waldir", "", "`directory` for the WAL, to which pg_wal links")
	commandLineOnly(c.Flags(), "waldir")
	c.Flags().BoolVar(&r.AllowMissing, "allow-missing", false, "omit damaged indexes, mark them invalid and exit with code 1, instead of writing nothing")
	c.Flags().BoolVar(&r.Salvage, "salvage", false, "write zeros for damaged pages, list them and exit with code 1, instead of failing")
	commandLineOnly(c.Flags(), "salvage")
	c.Flags().BoolVar(&r.InPlace, "in-place", false, "write a replacement for the primary: keep its addresses, archiving and standbys")
	c.Flags().BoolVar(&r.Standby, "standby", false, "write a new standby of the primary, without a base backup")
	c.Flags().StringVar(&r.Primary, "primary", "", "with --standby: `conninfo` with which the standby connects to the primary")
	c.Flags().BoolVar(&r.AllowSortOrder, restore.AllowSortOrderFlag, false, "with --in-place or --standby: proceed although this machine sorts text differently from the primary")
	commandLineOnly(c.Flags(), restore.AllowSortOrderFlag)
	c.Flags().BoolVar(&r.dryRun, "dry-run", false, "change nothing, and report all refusals and warnings; the old primary may still be running")
	commandLineOnly(c.Flags(), "dry-run")
	c.Flags().BoolVar(&r.Scan, "scan", false, "read all pages first, to report unreadable relations before anything is written")
	c.Flags().IntVar(&r.Workers, "jobs", 4, "`number` of large files to fetch in parallel; the same number of workers fetch small files")
	return c
}

const restoreTakeOverHelp = `

With --take-over the nodes first stop acknowledging the old primary, so that the copy has every
commit that they have confirmed, and then follow only the copy. The command refuses if commits could
be lost, unless a recovery target accepts that. Without --mount it also refuses while the primary
answers. It requires the admin role. Stop the old primary in any case: the fence does not hold back
asynchronous commits. Until the copy is followed, "everpage history give-back" lifts the fence.
--advertise tells the nodes where the copy will run. If a primary with --disk was shut down cleanly,
the copy also gets its configuration files, replication slots and statistics.`

const restoreReplaceHelp = `

With --replace, DIR may have the files of a stopped server. They are moved away once the restore is
complete, and the command prints where they are kept; the disk needs room for both. It refuses while
a server runs there, even in another container. After a failure, DIR has its former files, or else
an entry that keeps initdb from creating an empty server in it.`

// restoreFlags are those of restore.
type restoreFlags struct {
	restore.Request
	g        *globals
	at       targetFlags
	mappings []string
	dryRun   bool

	remount, unmount, force, allowReplaced bool

	clones       string
	diskText     string // as given; empty without the flag
	keepLimit    bool
	takeOverCert string
}

func (r *restoreFlags) mountFlags(f *pflag.FlagSet) {
	f.BoolVar(&r.Mount, "mount", false, "return as soon as a server can start, and fetch the pages in the background")
	values.SizeVar(f, &r.Disk, "disk", "with --mount or --remount: `size` that the server stays within, by reading other pages from the nodes; \"all\" ends the limit")
	disk := f.Lookup("disk")
	disk.Value = sizeOrAll{disk.Value, r}
	f.BoolVar(&r.keepLimit, "keep-limit", false, "with --standby --disk: stay within the size after a promotion too; requires an object store")
	f.BoolVar(&r.remount, "remount", false, "make sure that a directory restored with --mount is available, and show its progress")
	f.BoolVar(&r.unmount, "unmount", false, "turn a mounted directory that has all pages into an ordinary one; its server must be stopped")
	f.BoolVar(&r.force, "force", false, "with --unmount: give up a directory that lacks pages, with all that was written to it")
	f.BoolVar(&r.allowReplaced, "allow-replaced", false, "with --remount: let a primary run that a take-over has replaced, to copy rows out of it")
	f.StringVar(&r.clones, "clones", defaultClones(), "`directory` of the supervisor that keeps directories mounted")
	commandLineOnly(f, "mount", "disk", "keep-limit", "remount", "unmount", "force", "allow-replaced")
}

func (r *restoreFlags) successorFlags(f *pflag.FlagSet) {
	f.BoolVar(&r.TakeOver, "take-over", false, "with --in-place: fence the old primary first, so that no confirmed commit is left behind")
	f.StringVar(&r.takeOverCert, "take-over-cert", "", "with --take-over: `file` with an admin's certificate and key, used only for the fence (default: --tls-cert)")
	f.StringVar(&r.Advertise, "advertise", "", "with --take-over: `host:port` at which the nodes will find the new server, with the same role and password")
	f.BoolVar(&r.Replace, "replace", false, "with --in-place: move the files of a stopped server out of DIR, and keep them")
	f.StringVar(&r.ComposeService, "compose-service", "", "with --replace: print commands for the Docker Compose service of this `name`, which runs the server")
	commandLineOnly(f, "take-over", "take-over-cert", "advertise", "replace", "compose-service")
}

// allPages is the value of --disk that ends a limit.
const allPages = "all"

// sizeOrAll is the value of --disk.
type sizeOrAll struct {
	pflag.Value // parses a size
	flags       *restoreFlags
}

// Set implements pflag.Value.
func (s sizeOrAll) Set(text string) error {
	s.flags.diskText = text
	if text == allPages {
		s.flags.Disk = 0
		return nil
	}
	return s.Value.Set(text)
}
