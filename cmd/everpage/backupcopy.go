package main

// This file has "backup copy" and "backup forget-copy". Package storecopy does the work.

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"os"
	"strings"
	"time"

	"github.com/spf13/cobra"

	"everpage/backup"
	"everpage/backup/store"
	"everpage/backup/storecopy"
	"everpage/cmd/internal/values"
	"everpage/pageapi/copyrecord"
	pb "everpage/pageapi/pagepb/everpage/v1"
)

// copyPatience is how long a failed request is repeated.
const copyPatience = 15 * time.Second

// backupCopy has the flags of "backup copy".
type backupCopy struct {
	g                         *globals
	store, fromStore, keyFile string
	credentials               storeCredentials
	prune, recheck            bool
	maxAge                    time.Duration
}

type backupCopyView struct {
	From string `json:"from"`
	To   string `json:"to"`
	storecopy.Result
	Recorded bool `json:"recorded"`
}

func newBackupCopy(g *globals) *cobra.Command {
	b := &backupCopy{g: g, maxAge: 26 * time.Hour}
	cmd := &cobra.Command{
		Use:   "copy URL",
		Short: "Make or update a second copy of the object store",
		Long: `Copy the backup of all sources and branches to another bucket or directory, while the cluster runs.
"everpage serve --recover" and "everpage restore --from-store" work from the copy.

Only missing objects are transferred. They are verified before and after, and stay encrypted. An
interrupted run leaves the earlier copy whole. Nothing is deleted without --prune. URL must be an
empty location or an earlier copy of the same backup.

This command reads and writes the stores itself, so it needs their credentials, the key file, and
space for four objects in $TMPDIR (default /var/tmp). The cluster records the completed copy, unless
--from-store is given. The exit code is 6 if either store has a damaged or missing object, even if
all the rest was copied. It is 1 while the first upload of a new history is incomplete.`,
		Example: `  everpage backup copy file:///mnt/second
  everpage backup copy 's3://second/everpage?profile=second' --prune
  everpage backup copy s3://new/everpage --from-store s3://old/everpage`,
		Args: cobra.ExactArgs(1),
		RunE: func(cmd *cobra.Command, args []string) error { return b.run(cmd, strings.TrimSpace(args[0])) },
	}
	f := cmd.Flags()
	f.StringVar(&b.store, "store", "", "`URL` of the cluster's object store (default: that of the node)")
	f.StringVar(&b.fromStore, "from-store", "", "`URL` of an object store to copy without contacting any node")
	f.StringVar(&b.keyFile, "store-key-file", "", "`file` with the encryption keys (default: that of the node, if the node also supplies the URL)")
	b.credentials.flag(f)
	f.BoolVar(&b.prune, "prune", false, "remove expired objects from the copy once it is complete, and replace corrupt ones")
	f.BoolVar(&b.recheck, "recheck", false, "also read and verify the objects that the copy already has")
	values.SpanVar(f, &b.maxAge, "max-age", "`duration` after which \"everpage doctor\" reports this copy as stale (0: never)")
	commandLineOnly(f, "from-store", "prune")
	return cmd
}

func (b *backupCopy) run(cmd *cobra.Command, destination string) error {
	switch {
	case cmd.Flags().Changed("from-store") && strings.TrimSpace(b.fromStore) == "":
		return usageError{errors.New("--from-store: the value is empty (is a variable not set?)")}
	case b.maxAge < 0:
		return usageError{errors.New("--max-age must not be negative")}
	}
	if err := b.credentials.use(cmp.Or(b.fromStore, b.store)); err != nil {
		return err
	}
	ctx := cmd.Context()
	opt, err := b.options(ctx, destination)
	if err != nil {
		return err
	}
	record := copyrecord.Record{From: opt.From, Location: copyrecord.Location(destination), Began: time.Now(), MaxAge: b.maxAge}
	p := newProgress(os.Stderr, b.g.quiet)
	opt.Progress = func(done, total int64) { p.Show("copying", done, total, "") }
	result, failure := storecopy.Run(ctx, opt)
	p.Done()
	if errors.Is(failure, storecopy.ErrDamaged) {
		b.recordDamage(cmd, record)
		return verifyError{failure}
	}
	if failure != nil && !errors.Is(failure, storecopy.ErrNotPruned) {
		return backup.WithVersions(ctx, opt.From, opt.Keys, failure)
	}
	for _, text := range result.Warnings {
		fmt.Fprintln(cmd.ErrOrStderr(), "warning:", text)
	}
	v := backupCopyView{From: opt.From.String(), To: record.Location, Result: result}
	if b.fromStore == "" {
		record.Bytes = result.Bytes
		record.Problems = result.Problems
		err := b.g.withClient(ctx, record.Send)
		if errors.Is(err, copyrecord.ErrOtherStore) {
			return fmt.Errorf("%w; the copy may lack recent commits, so correct --store, or use --from-store if that is intended", err)
		}
		if err != nil {
			fmt.Fprintf(cmd.ErrOrStderr(), "warning: the copy is complete, but the cluster has not recorded it: %v\n", err)
		}
		v.Recorded = err == nil
	}
	return errors.Join(failure, b.g.print(cmd.OutOrStdout(), v, func(w io.Writer) error { return b.write(w, v) }))
}

// recordDamage makes "everpage doctor" fail until an update completes.
func (b *backupCopy) recordDamage(cmd *cobra.Command, record copyrecord.Record) {
	if b.fromStore != "" {
		return
	}
	record.Damaged = true
	if err := b.g.withClient(cmd.Context(), record.Send); err != nil {
		fmt.Fprintf(cmd.ErrOrStderr(), "warning: the cluster has not recorded the damage: %v\n", err)
	}
}

// options opens both stores and reads the keys.
func (b *backupCopy) options(ctx context.Context, destination string) (storecopy.Options, error) {
	opt := storecopy.Options{Dir: largeTempDir(), Prune: b.prune, Recheck: b.recheck, Patience: copyPatience}
	var err error
	opt.To, err = store.Open(ctx, destination)
	if err != nil {
		return opt, usageError{err}
	}
	if _, past := opt.To.(*store.Past); past {
		return opt, usageError{fmt.Errorf("cannot copy to %s: %w", opt.To, store.ErrPast)}
	}
	if b.fromStore == "" && b.store == "" {
		settings, err := callBackup(ctx, b.g, pb.BackupServiceClient.StoreSettings, &pb.StoreSettingsRequest{})
		if err != nil {
			return opt, fmt.Errorf("could not ask a node for its object store (--store and --from-store need none): %w", err)
		}
		b.store = settings.Url
		b.keyFile = cmp.Or(b.keyFile, settings.KeyFile)
	}
	opt.From, err = store.Open(ctx, strings.TrimSpace(cmp.Or(b.fromStore, b.store)))
	if err != nil {
		return opt, fmt.Errorf("the store to copy from: %w", err)
	}
	if b.keyFile != "" {
		opt.Keys, err = store.ReadKeys(b.keyFile)
		if err != nil {
			return opt, usageError{fmt.Errorf("--store-key-file: %w", err)}
		}
	}
	return opt, nil
}

func (b *backupCopy) write(w io.Writer, v backupCopyView) error {
	rows := [][]string{
		{"copy", v.To},
		{"holds", fmt.Sprintf("%s, %s, %s", count(v.Sources, "source"), count(v.Objects, "object"), values.Size(v.Bytes))},
		{"copied", fmt.Sprintf("%s (%d with layers), %s", count(v.CopiedObjects, "object"), v.CopiedLayers, values.Size(v.CopiedBytes))},
	}
	if b.prune {
		rows = append(rows, []string{"removed", fmt.Sprintf("%s, %s", count(v.PrunedObjects, "object"), values.Size(v.PrunedBytes))})
	}
	return columns(w, rows...)
}

func newForgetCopy(g *globals) *cobra.Command {
	return &cobra.Command{
		Use:   "forget-copy URL",
		Short: "Stop watching the age of a copy of the object store",
		Long: `Remove a copy from the cluster's record, so that "everpage doctor" no longer reports it as stale.
Its objects stay, and the next "everpage backup copy" to that URL records it again.`,
		Example: "  everpage backup forget-copy file:///mnt/second",
		Args:    cobra.ExactArgs(1),
		RunE: func(cmd *cobra.Command, args []string) error {
			location := copyrecord.Location(strings.TrimSpace(args[0]))
			if location == "" {
				return usageError{errors.New(`invalid URL: use one that "everpage backup list" shows`)}
			}
			if _, err := callBackup(cmd.Context(), g, pb.BackupServiceClient.RecordCopy, &pb.RecordCopyRequest{Location: location, Forget: true}); err != nil {
				return err
			}
			return g.printf(cmd.OutOrStdout(), map[string]string{"forgotten": location}, "forgot the copy in %s; its objects were not deleted\n", location)
		},
	}
}
