package main

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"strings"

	"github.com/spf13/cobra"

	"everpage/cmd/everpage/internal/backups"
	"everpage/cmd/internal/sources"
	"everpage/cmd/internal/values"
	"everpage/pageapi"
	pb "everpage/pageapi/pagepb/everpage/v1"
)

func newBackup(g *globals) *cobra.Command {
	cmd := &cobra.Command{
		Use:   "backup",
		Short: "Show and update the backup in the object store",
		Long: `Show and update the backup in the object store.

Nodes that run with --store upload pages and WAL continuously, so no schedule is needed.
"everpage verify" checks the backup, and "everpage serve --recover" rebuilds a cluster from it.

The URL of a bucket, s3://BUCKET/PREFIX?OPTION=VALUE&..., has these options:

  endpoint             URL of a service other than AWS S3
  provider             s3, gcs, r2 or b2, if the endpoint's domain does not show it
  region               region of the bucket (default: the one to which S3 redirects)
  path-style           false puts the bucket in the host name (default: true with endpoint)
  profile              profile in the credentials file
  ca                   file with the authorities that sign the endpoint's certificate
  storage-class        class of layers and whole WAL segments; not GLACIER or DEEP_ARCHIVE
  sse, sse-key         server-side encryption, AES256 or aws:kms, and its KMS key
  conditional-writes   false accepts a service that ignores If-None-Match
  as-of                only read a versioned bucket, as it was at a time: 2026-03-01T14:05:00Z`,
		Example: `  everpage backup list
  everpage backup now`,
	}
	cmd.AddCommand(
		&cobra.Command{
			Use:   "list",
			Short: "Show what the object store holds and how far it lags",
			Long: `Show the range of LSNs that the object store holds for each branch, the range of archived WAL, how
far both lag behind the nodes, and the number of requests made. The exit code is 1 if the output
includes an error.`,
			Example: `  everpage backup list
  everpage backup list -o json`,
			Args: cobra.NoArgs,
			RunE: func(cmd *cobra.Command, _ []string) error {
				resp, err := callBackup(cmd.Context(), g, pb.BackupServiceClient.Backups, &pb.BackupsRequest{})
				if err != nil {
					return err
				}
				v := backups.StateOf(resp)
				if err := g.print(cmd.OutOrStdout(), v, func(w io.Writer) error { return writeBackups(v, w) }); err != nil {
					return err
				}
				return v.Err()
			},
		},
		newBackupNow(g),
		newBackupCopy(g),
		newForgetCopy(g),
	)
	return cmd
}

// eachBackup runs an operation on the selected source, or else on all. implied is its result for the source that other
// commands would use, if there is one.
func eachBackup[T any](
	ctx context.Context, g *globals, run func(*pageapi.Client, *pb.SourceStatus) (*T, error),
) (implied *T, all backups.Outcomes[T], err error) {
	c, err := g.clientFor(pageapi.DefaultSource)
	if err != nil {
		return nil, nil, err
	}
	defer c.Close()
	short, cancel := context.WithTimeout(ctx, g.timeout)
	defer cancel()
	admin, address, err := sources.ReachCluster(short, c)
	if err != nil {
		return nil, nil, err
	}
	list, err := admin.ListSources(short, &pb.ListSourcesRequest{})
	if err != nil {
		return nil, nil, pageapi.CallError(address, err)
	}
	all, err = backups.Each(ctx, backups.Covered(list, g.source), func(s *pb.SourceStatus) (*T, error) {
		c, err := g.clientFor(s.Name)
		if err != nil {
			return nil, err
		}
		defer c.Close()
		return run(c, s)
	})
	return all.Of(cmp.Or(g.source, list.GetImplied(), pageapi.DefaultSource)), all, err
}

func writeBackups(v *backups.State, w io.Writer) error {
	rows := [][]string{{"object store", v.Store}}
	add := func(name, value string) {
		if value != "" {
			rows = append(rows, []string{name, value})
		}
	}
	for _, b := range v.Branches {
		extent := fmt.Sprintf("%s to %s", b.Oldest, b.Newest)
		if b.Newest == 0 {
			extent = "not known to be complete"
		}
		add(fmt.Sprintf("lineage %d", b.Branch), fmt.Sprintf("%s, %d layers of %d shards, %s", extent, b.Layers, b.Shards, values.Size(b.Bytes)))
	}
	if len(v.Branches) == 0 {
		add("lineages", "none uploaded yet")
	}
	add("pages", behindText(v.Lag, v.LagSeconds))
	add("size", fmt.Sprintf("%s on this node, %s of pages in the object store", values.Size(v.LocalBytes), values.Size(v.Bytes)))
	add("last upload", v.LastUpload)
	add("error", v.Error)
	if a := v.Archive; a != nil {
		add("WAL", fmt.Sprintf("%s to %s, %s", a.Begin, a.End, behindText(a.Lag, a.LagS)))
		add("WAL missing", strings.Join(a.Gaps, ", "))
		add("WAL error", a.Error)
	}
	if v.ToRestore > 0 {
		add("restoring", fmt.Sprintf("%d shards remain to be downloaded; until then their pages are read from the object store", v.ToRestore))
		add("restore error", v.RestoreError)
	}
	for _, c := range v.Copies {
		add("copy", c.String())
	}
	add("retention", v.Retention)
	n := v.Requests
	add("requests", fmt.Sprintf("%d put, %d get, %d stat, %d delete, %d list, %d failed; %s uploaded, %s downloaded",
		n["put"], n["get"], n["stat"], n["delete"], n["list"], n["failed"], values.Size(v.UploadedByte), values.Size(v.DownloadBytes)))
	return columns(w, rows...)
}

func newVerify(g *globals) *cobra.Command {
	return &cobra.Command{
		Use:   "verify",
		Short: "Verify that the backup in the object store is complete and intact",
		Long: `Verify the backup in the object store: read every object that a recovery needs, check it against its
checksums and manifests, and look for missing WAL. Then reconstruct a sample of pages both from the
node's page store and from the object store, and compare them. The nodes upload missing and damaged
objects again, as far as they have their contents.

Unless a source is selected, this covers all sources with their branches. The exit code is 6 if a
problem is found in any of them, even if it was repaired. It is also a problem if nothing of main
can be recovered yet, as during the first upload of a new history.` + checksHelp,
		Example: "  everpage verify\n  everpage verify -o json",
		Args:    cobra.NoArgs,
		RunE: func(cmd *cobra.Command, _ []string) error {
			implied, all, err := eachBackup(cmd.Context(), g, func(c *pageapi.Client, _ *pb.SourceStatus) (*backups.Verification, error) {
				v, err := backups.Verify(cmd.Context(), c)
				if err == nil && len(v.Problems) > 0 {
					err = verifyError{fmt.Errorf("the backup has %s", count(len(v.Problems), "problem"))}
				}
				return v, err
			})
			if !all.HasResult() {
				return err
			}
			v := struct {
				*backups.Verification
				Sources backups.Outcomes[backups.Verification] `json:"sources"`
			}{implied, all}
			return errors.Join(err, g.print(cmd.OutOrStdout(), v, func(w io.Writer) error { return all.Write(w, writeVerification) }))
		},
	}
}

func writeVerification(v *backups.Verification, w io.Writer) error {
	for _, text := range append(v.Notes, v.Problems...) {
		fmt.Fprintln(w, text)
	}
	_, err := fmt.Fprintf(w, "%d objects, %s, %d layers read, %d pages compared, %s\n", v.Objects, values.Size(v.Bytes), v.Layers, v.Pages, count(len(v.Problems), "problem"))
	return err
}
