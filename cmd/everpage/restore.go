package main

import (
	"context"
	"errors"
	"fmt"
	"io"
	"os"
	"path/filepath"
	"time"

	"github.com/spf13/cobra"

	"everpage/cmd/values"
	"everpage/pageapi"
	"everpage/pageapi/datadir"
	"everpage/wal/pg"
)

func newRestore(g *globals) *cobra.Command {
	var at targetFlags
	var mappings []string
	var allowMissing, scan, inPlace, standby bool
	var primary string
	var workers int
	c := &cobra.Command{
		Use:   "restore DIR [--lsn L | --time T | --xid X | --name N]",
		Short: "Write a data directory as of any moment, for a stock PostgreSQL",
		Long: `Write a data directory as of any moment. A stock PostgreSQL of the same major starts on it at once, without recovery.
Transactions that were open at that moment count as rolled back. Prepared transactions are there, and can be committed.

Without a target the newest readable LSN is restored. DIR must be absent or empty. pg_control is written last, so no server starts on half of a copy.
Tablespaces go to DIR.tablespaces/OID unless --tablespace-mapping names another place. With /mnt/fast=/mnt/fast one goes back to where the primary had it, if that is empty
now.

The copy has the source's settings of that moment, but does not act on other servers by itself. It listens on localhost only.
Its archiving, standbys, subscriptions and the background jobs of extensions such as pg_cron are switched off in
postgresql.auto.conf, and DROP SUBSCRIPTION cannot reach a publisher. Each difference is printed, with the command that undoes it.

With --in-place the copy keeps all settings, since it is to replace the primary. Stop the primary and start the copy at its address. The cluster then follows
the copy at once, without a new base backup. What the primary did after the target stays readable on its old branch (see everpage info). The target is kept for 7 days,
whatever the retention is, or until the cluster follows the copy.

With --standby the directory is that of a new standby of the primary, which hears nothing of it until the standby starts to stream. It begins at the last checkpoint.
Its WAL comes from the primary that --primary names, and from Everpage. If the WAL since that checkpoint has been removed,
nothing is written: run CHECKPOINT on the primary first.

PostgreSQL does not run as root. If root restores, the files belong to the owner of DIR, or of the directory that DIR is made in.`,
		Example: `  everpage restore /srv/before-the-accident --time '2026-03-01 12:00:00+00'
  everpage restore /srv/before-the-delete --xid 4711 --before
  everpage restore /srv/postgres-new --time '10 minutes ago' --in-place
  everpage restore /srv/standby --standby --primary 'host=db.example user=replicator'
  everpage restore /srv/copy --lsn 0/16B3740 --tablespace-mapping /mnt/fast=/mnt/copy`,
		Args: cobra.ExactArgs(1),
		RunE: func(cmd *cobra.Command, args []string) error {
			ctx := cmd.Context()
			client, err := g.client()
			if err != nil {
				return err
			}
			defer client.Close()
			r := restore{g: g, client: client, at: &at, dir: args[0], mappings: mappings, allowMissing: allowMissing, scan: scan, inPlace: inPlace, standby: standby, primary: primary, workers: workers}
			if target, err := at.target(); err != nil {
				return err
			} else if (standby && (inPlace || target != pageapi.Target{})) || (primary != "" && !standby) {
				return usageError{errors.New("--standby begins at the last checkpoint: it takes --primary, but no target and no --in-place")}
			}
			return r.run(ctx, cmd.OutOrStdout())
		},
	}
	at.allFlags(c.Flags())
	c.Flags().StringArrayVarP(&mappings, "tablespace-mapping", "T", nil, "`OLD=NEW`: put the tablespace that the primary has in OLD into NEW; may be repeated")
	c.Flags().BoolVar(&allowMissing, "allow-missing", false, "leave out damaged indexes, marked invalid, and exit with 1 (without it nothing is written then)")
	c.Flags().BoolVar(&inPlace, "in-place", false, "the copy is to take the primary's place: keep its addresses, archiving and standbys")
	c.Flags().BoolVar(&standby, "standby", false, "write a new standby of the primary, without a base backup")
	c.Flags().StringVar(&primary, "primary", "", "with --standby: `conninfo` by which the standby streams from the primary")
	c.Flags().BoolVar(&scan, "scan", false, "read all pages first, so that relations that can't be read are named before anything is written")
	c.Flags().IntVar(&workers, "jobs", 4, "`workers` that fetch large files at a time; as many again fetch small ones")
	return c
}

type restore struct {
	release      func() // of the lease of what is restored
	g            *globals
	client       *pageapi.Client
	at           *targetFlags
	dir          string
	mappings     []string
	allowMissing bool
	scan         bool
	inPlace      bool
	standby      bool
	primary      string
	workers      int
}

// restored is what the command prints.
type restored struct {
	Dir       string   `json:"dir"`
	LSN       pg.LSN   `json:"lsn"`
	Note      string   `json:"note,omitempty"`
	Last      *ending  `json:"last_transaction,omitempty"`
	Timeline  uint32   `json:"timeline"`
	Major     pg.Major `json:"major"`
	Files     int      `json:"files"`
	Bytes     int64    `json:"bytes"`
	Seconds   float64  `json:"seconds"`
	Missing   []string `json:"missing"`
	Notes     []string `json:"notes"`
	StartWith string   `json:"start_with"`
}

// ending is the last transaction that the restored server knows the end of.
type ending struct {
	Kind string   `json:"kind"`
	XID  uint32   `json:"xid"`
	End  pg.LSN   `json:"end_lsn"`
	Time jsonTime `json:"time"`
}

func (r *restore) run(ctx context.Context, w io.Writer) error {
	began := time.Now()
	dir, err := filepath.Abs(r.dir)
	if err != nil {
		return err
	}
	// Before a timeline is reserved for what cannot be written.
	if err := datadir.CheckEmpty(dir); err != nil {
		return err
	}
	owner, err := ownerOf(dir)
	if err != nil {
		return err
	}
	tree, resolution, err := r.plan(ctx, dir)
	if r.release != nil {
		defer r.release()
	}
	if err != nil {
		return err
	}
	p := newProgress(os.Stderr, r.g.quiet)
	err = datadir.Write(ctx, tree, dir, datadir.WriteOptions{
		Workers: r.workers, Every: 200 * time.Millisecond, Owner: owner.Owner,
		Progress: func(d datadir.Progress) {
			p.show("restoring", d.Bytes, d.TotalBytes, fmt.Sprintf("%d of %d files", d.Files, d.TotalFiles))
		},
	})
	p.done()
	if incomplete, ok := errors.AsType[*datadir.IncompleteError](err); ok && ctx.Err() != nil {
		incomplete.Err = errors.New("interrupted")
		return incomplete
	}
	if err != nil {
		return err
	}
	if r.standby { // a long restore can outlive the WAL that the standby needs
		short, cancel := context.WithTimeout(ctx, r.g.timeout)
		defer cancel()
		if err := r.client.CheckStandbyWAL(short, pageapi.Position{LSN: tree.At}); pageapi.CodeOf(err) == pageapi.OutOfWindow {
			// Without pg_control no server starts on it.
			return errors.Join(fmt.Errorf("%s is incomplete, remove it: %w", dir, err), os.Remove(filepath.Join(dir, datadir.ControlPath)))
		}
	}
	v := restored{
		Dir: dir, LSN: tree.At, Note: resolution.Note, Timeline: tree.Timeline, Major: tree.Major, Files: tree.Files, Bytes: tree.Bytes,
		Seconds: time.Since(began).Seconds(), Missing: []string{}, Notes: append([]string{}, tree.Notes...),
		StartWith: startCommand(dir, tree.Settings, owner, r.inPlace),
	}
	for _, e := range resolution.Around {
		if e.End <= tree.At {
			v.Last = &ending{e.Kind, e.XID, e.End, jsonTime(e.Time)}
		}
	}
	v.Notes = append(v.Notes, ownerNote(tree, dir, owner)...)
	for _, m := range tree.Missing {
		v.Missing = append(v.Missing, fmt.Sprintf("%s %s (%s): %v", m.Kind, m.Name, m.Path, m.Err))
	}
	if err := r.g.print(w, v, func(w io.Writer) error { return printRestored(w, v) }); err != nil {
		return err
	}
	if n := len(v.Missing); n > 0 {
		return fmt.Errorf("%d damaged indexes were left out and marked invalid: REINDEX them", n)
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
	fmt.Fprintf(w, "restored PostgreSQL %d at %s to %s: %d files, %s in %.1f s, timeline %d\n", v.Major, v.LSN, v.Dir, v.Files, values.Size(v.Bytes), v.Seconds, v.Timeline)
	if v.Last != nil {
		fmt.Fprintf(w, "the last %s in it is transaction %d at %s\n", v.Last.Kind, v.Last.XID, values.Time(pg.Timestamp(v.Last.Time)))
	}
	if v.Note != "" {
		fmt.Fprintln(w, "note:", v.Note)
	}
	for _, n := range v.Notes {
		fmt.Fprintln(w, "note:", n)
	}
	for _, m := range v.Missing {
		fmt.Fprintln(w, "left out:", m)
	}
	_, err := fmt.Fprintf(w, "start it with: %s\n", v.StartWith)
	return err
}
