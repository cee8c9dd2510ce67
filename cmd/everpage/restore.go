package main

import (
	"context"
	"errors"
	"fmt"
	"io"
	"os"
	"path/filepath"
	"slices"
	"time"

	"github.com/spf13/cobra"

	"everpage/cmd/compute/clone"
	"everpage/cmd/everpage/internal/replace"
	"everpage/cmd/internal/values"
	"everpage/cmd/target"
	"everpage/pageapi"
	"everpage/pageapi/datadir"
	"everpage/wal/pg"
)

func newRestore(g *globals) *cobra.Command {
	r := &restore{g: g, at: &targetFlags{}}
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
			r.dir = args[0]
			if r.dryRun && (r.remount || r.unmount || r.replace || cmd.Flags().Changed(fromStoreFlag)) {
				return usageError{errors.New("--dry-run cannot be used with --remount, --unmount, --replace or --from-store")}
			}
			if err := r.checkReplaceFlags(); err != nil {
				return usageError{err}
			}
			if cmd.Flags().Changed(fromStoreFlag) {
				r.announceTask(cmd.Flags().Changed("jobs"))
				return r.checkFromStore()
			}
			if r.replace { // runReplacing checks the others
				return nil
			}
			return r.checkFlags()
		},
		RunE: func(cmd *cobra.Command, args []string) error {
			switch {
			case r.replace:
				return r.runReplacing(cmd, args)
			case r.remount || r.unmount:
				return r.manage(cmd)
			}
			return r.runConnected(cmd, args)
		},
	}
	r.at.allFlags(c.Flags())
	r.mountFlags.flags(c.Flags())
	r.takeOverFlags.flags(c.Flags())
	r.replaceFlags.flags(c.Flags())
	c.Flags().StringArrayVarP(&r.mappings, "tablespace-mapping", "T", nil, "relocate a tablespace, given as `OLD=NEW` directories (can be repeated)")
	c.Flags().StringVar(&r.walDir, "waldir", "", "`directory` for the WAL, to which pg_wal links")
	commandLineOnly(c.Flags(), "waldir")
	c.Flags().BoolVar(&r.allowMissing, "allow-missing", false, "omit damaged indexes, mark them invalid and exit with code 1, instead of writing nothing")
	c.Flags().BoolVar(&r.salvage, "salvage", false, "write zeros for damaged pages, list them and exit with code 1, instead of failing")
	commandLineOnly(c.Flags(), "salvage")
	c.Flags().BoolVar(&r.inPlace, "in-place", false, "write a replacement for the primary: keep its addresses, archiving and standbys")
	c.Flags().BoolVar(&r.standby, "standby", false, "write a new standby of the primary, without a base backup")
	c.Flags().StringVar(&r.primary, "primary", "", "with --standby: `conninfo` with which the standby connects to the primary")
	c.Flags().BoolVar(&r.allowSortOrder, allowSortOrderFlag, false, "with --in-place or --standby: proceed although this machine sorts text differently from the primary")
	commandLineOnly(c.Flags(), allowSortOrderFlag)
	c.Flags().BoolVar(&r.dryRun, "dry-run", false, "change nothing, and report all refusals and warnings; the old primary may still be running")
	commandLineOnly(c.Flags(), "dry-run")
	c.Flags().BoolVar(&r.scan, "scan", false, "read all pages first, to report unreadable relations before anything is written")
	c.Flags().IntVar(&r.workers, "jobs", 4, "`number` of large files to fetch in parallel; the same number of workers fetch small files")
	return c
}

func (r *restore) checkFlags() error {
	if err := r.mountFlags.check(); err != nil {
		return usageError{err}
	}
	if err := r.checkDiskFlags(); err != nil {
		return usageError{err}
	}
	if err := r.takeOverFlags.check(r.inPlace); err != nil {
		return usageError{err}
	}
	if err := r.checkSalvage(); err != nil {
		return usageError{err}
	}
	if err := r.checkWALDir(); err != nil {
		return err
	}
	target, err := r.at.Parse()
	if err != nil {
		return err
	}
	hasTarget := target != pageapi.Target{}
	switch existing := r.remount || r.unmount; {
	case existing && (hasTarget || r.inPlace || r.standby):
		return usageError{errors.New("--remount and --unmount cannot be used with a recovery target, --in-place or --standby")}
	case existing:
		return nil
	case r.standby && (r.inPlace || hasTarget):
		return usageError{errors.New("--standby cannot be used with a recovery target or --in-place: a standby starts at the last checkpoint")}
	case r.primary != "" && !r.standby:
		return usageError{errors.New("--primary requires --standby")}
	}
	return nil
}

type restore struct {
	mountFlags
	takeOverFlags
	replaceFlags
	replaced     *replace.Dir // nil without --replace
	purpose      datadir.Purpose
	began        time.Time
	lineage      uint32           // of what is restored
	releases     []func()         // of the leases of what is restored
	pinned       pageapi.Position // by the last of them
	warning      string           // about the target
	g            *globals
	client       *pageapi.Client
	at           *targetFlags
	dir          string
	walDir       string
	mappings     []string
	relocations  map[string]string // the parsed mappings
	allowMissing bool
	salvage      bool
	scan         bool
	inPlace      bool
	standby      bool
	primary      string
	workers      int

	allowSortOrder bool
	sortWarning    *sortWarning // nil if no difference was found

	captureWarnings []string // about the configuration files that the nodes have captured
	configWarnings  []string

	dryRun     bool
	absent     absentDirs
	succession *succession // nil without --take-over
	trialBytes int64       // the size of its directory
}

// isCleanMove reports whether the command has fenced a primary that was shut down cleanly.
func (r *restore) isCleanMove() bool { return r.succession != nil && r.succession.Fence.GetClean() }

// restored is what the command prints.
type restored struct {
	Dir       string   `json:"dir"`
	LSN       pg.LSN   `json:"lsn"`
	Note      string   `json:"note,omitempty"`
	Warning   string   `json:"warning,omitempty"`
	Last      *ending  `json:"last_transaction,omitempty"`
	Timeline  uint32   `json:"timeline"`
	Major     pg.Major `json:"major"`
	Files     int      `json:"files"`
	Bytes     int64    `json:"bytes"`
	Seconds   float64  `json:"seconds"`
	Missing   []string `json:"missing"`
	Notes     []string `json:"notes"`
	Mounted   bool     `json:"mounted,omitempty"`
	StartWith string   `json:"start_with"`

	Steps []restoreStep `json:"steps"`
	Kept  string        `json:"kept,omitempty"` // where --replace has moved the former files

	SortOrder *sortWarning     `json:"sort_order,omitempty"`
	Damaged   []string         `json:"damaged,omitempty"` // relations of a mount
	Salvage   *datadir.Salvage `json:"salvage,omitempty"`

	ConfigurationWarnings []string `json:"configuration_warnings,omitempty"`

	TakeOver *takenOver `json:"take_over,omitempty"`

	unprinted []string // the Notes that only JSON has, because Steps repeat them or they call for no action
}

// ending is the last transaction that the restored server knows the end of.
type ending struct {
	Kind string   `json:"kind"`
	XID  uint32   `json:"xid"`
	End  pg.LSN   `json:"end_lsn"`
	Time jsonTime `json:"time"`
}

// written is a directory on which a server can start.
type written struct {
	tree       *datadir.Tree
	resolution pageapi.Resolution
	mountNotes mountNotes
	kept       string
	takenOver  *takenOver // nil without --take-over
}

// write reserves a timeline, and copies or mounts the directory.
func (r *restore) write(ctx context.Context, point target.Point, dir string, owner owner) (*written, error) {
	src, options, err := r.examine(ctx, &point, dir)
	if err != nil {
		return nil, err
	}
	var keep time.Duration
	if r.inPlace {
		keep = inPlaceLease
	}
	if r.succession != nil {
		options.Inheritance = r.inherit(ctx, src, dir)
	}
	tree, err := r.client.PlanDirectory(ctx, src, options, keep)
	if err != nil {
		return nil, err
	}
	if r.g.backup != nil {
		if err := r.g.backup.CheckPlan(ctx, tree); err != nil {
			return nil, err
		}
	}
	if r.succession != nil {
		tree.Notes = append(tree.Notes, r.succession.legacy.Notes...)
	}
	r.carryFreeSpace(ctx, src, tree)
	result := &written{tree: tree, resolution: point.Resolution}
	switch {
	case r.mount:
		result.mountNotes, err = r.mountTree(ctx, tree, dir, owner)
	case r.replace:
		result.kept, err = r.replaceWith(ctx, tree, owner)
	default:
		err = r.copyTree(ctx, tree, dir, owner)
	}
	return result, err
}

func (r *restore) releaseLeases() {
	for _, release := range r.releases {
		release()
	}
	r.releases = nil
}

func (r *restore) runConnected(cmd *cobra.Command, args []string) error {
	return r.g.connected(func(cmd *cobra.Command, _ []string, client *pageapi.Client) error {
		r.client = client
		if r.dryRun {
			return r.runDry(cmd.Context(), cmd.OutOrStdout())
		}
		return r.run(cmd.Context(), cmd.OutOrStdout())
	})(cmd, args)
}

func (r *restore) run(ctx context.Context, w io.Writer) error {
	r.began = time.Now()
	defer r.releaseLeases()
	dir, owner, err := r.prepare(ctx)
	if err != nil {
		return err
	}
	point, err := r.resolve(ctx, owner)
	if err != nil {
		return r.adviseOnDamage(err)
	}
	write := r.write
	if r.takeOver {
		write = r.writeAsSuccessor
	}
	r.absent.watch(dir, clone.OverlayOf(dir), r.walDir)
	result, err := write(ctx, point, dir, owner)
	if err != nil {
		r.absent.removeEmpty()
		return r.adviseOnDamage(err)
	}
	tree, resolution := result.tree, result.resolution
	v := restored{
		Dir: dir, LSN: tree.At, Note: resolution.Note, Timeline: tree.Timeline, Major: tree.Major, Files: tree.Files, Bytes: tree.Bytes,
		Seconds: time.Since(r.began).Seconds(), Missing: []string{}, Notes: append([]string{}, tree.Notes...),
		Warning: r.warning, SortOrder: r.sortWarning, Mounted: r.mount, StartWith: r.startCommand(dir, tree.Settings, owner),
	}
	for _, e := range resolution.Around {
		if e.End <= tree.At {
			v.Last = &ending{e.Kind, e.XID, e.End, jsonTime(e.Time)}
		}
	}
	ownerNotes := ownerNote(tree, dir, owner)
	v.Notes = append(v.Notes, ownerNotes...)
	v.Notes = append(v.Notes, result.mountNotes.all...)
	v.unprinted = slices.Concat(tree.Required, ownerNotes, result.mountNotes.unprinted)
	v.Kept = result.kept
	if v.Kept != "" {
		v.Notes = append(v.Notes, r.keptNote(v.Kept))
	}
	v.TakeOver = result.takenOver
	if r.g.backup != nil {
		v.Notes = append(v.Notes, unreservedNote(tree))
	}
	v.ConfigurationWarnings = r.settingsWarnings(ctx, tree, dir)
	r.addDamage(&v, tree)
	for _, m := range tree.Missing {
		v.Missing = append(v.Missing, fmt.Sprintf("%s %s (%s): %v", m.Kind, m.Name, m.Path, m.Err))
	}
	v.Steps = r.steps(ctx, &v, tree, owner)
	if err := r.g.print(w, v, func(w io.Writer) error { return printRestored(w, v) }); err != nil {
		return err
	}
	if n := len(v.Missing); n > 0 {
		return fmt.Errorf("%d damaged indexes were omitted and marked invalid; rebuild them with REINDEX", n)
	}
	return salvageError(v.Salvage)
}

// copyTree writes all of a planned directory.
func (r *restore) copyTree(ctx context.Context, tree *datadir.Tree, dir string, owner owner) error {
	p := newProgress(os.Stderr, r.g.quiet)
	err := datadir.Write(ctx, tree, dir, datadir.WriteOptions{
		Workers: r.workers, Every: 200 * time.Millisecond, Owner: owner.Owner,
		Progress: func(d datadir.Progress) {
			p.show("restoring", d.Bytes, d.TotalBytes, fmt.Sprintf("%d of %d files", d.Files, d.TotalFiles))
		},
	})
	p.done()
	if incomplete, ok := errors.AsType[*datadir.IncompleteError](err); ok && ctx.Err() != nil {
		incomplete.Err = errors.New("interrupted")
		err = incomplete
	}
	if err != nil && r.g.backup != nil {
		return discardIncomplete(tree, owner, err)
	}
	if err != nil {
		return err
	}
	if r.standby { // a long restore can outlive the WAL that the standby needs
		short, cancel := context.WithTimeout(ctx, r.g.timeout)
		defer cancel()
		if err := r.client.CheckStandbyWAL(short, pageapi.Position{LSN: tree.At}); pageapi.CodeOf(err) == pageapi.OutOfWindow {
			// Without pg_control no server starts on it.
			return errors.Join(fmt.Errorf("%s is incomplete and must be removed: %w", dir, err), os.Remove(filepath.Join(dir, datadir.ControlPath)))
		}
	}
	return nil
}

// scanAll reads all pages before anything is written.
func (r *restore) scanAll(ctx context.Context, src *pageapi.Snapshot) error {
	p := newProgress(os.Stderr, r.g.quiet)
	defer p.done()
	return src.Scan(ctx, r.workers, func(bytes int64) { p.show("reading all pages", 0, 0, values.Size(bytes)) })
}

func printRestored(w io.Writer, v restored) error {
	verb := "restored"
	if v.Mounted {
		verb = "mounted"
	}
	fmt.Fprintf(w, "%s PostgreSQL %d at %s to %s: %d files, %s in %.1f s, timeline %d\n", verb, v.Major, v.LSN, v.Dir, v.Files, values.Size(v.Bytes), v.Seconds, v.Timeline)
	if v.TakeOver != nil && v.TakeOver.Clean {
		printMoveSteps(w, v.Steps, v.TakeOver.keptText())
	} else {
		if v.Last != nil {
			fmt.Fprintf(w, "the last %s included is transaction %d at %s\n", v.Last.Kind, v.Last.XID, values.Time(pg.Timestamp(v.Last.Time)))
		}
		printRestoreSteps(w, v.Steps)
	}
	for _, m := range v.Missing {
		fmt.Fprintln(w, "omitted:", m)
	}
	printPrefixed(w, "warning:", v.ConfigurationWarnings)
	printSalvage(w, v.Salvage)
	if v.SortOrder != nil {
		v.SortOrder.print(w)
	}
	if v.TakeOver != nil {
		v.TakeOver.print(w)
	}
	for _, note := range slices.Concat([]string{v.Note}, v.Notes) {
		if note == "" || slices.Contains(v.unprinted, note) {
			continue
		}
		if _, err := fmt.Fprintln(w, "note:", note); err != nil {
			return err
		}
	}
	return nil
}
