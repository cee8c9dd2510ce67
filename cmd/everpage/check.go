package main

import (
	"errors"
	"fmt"
	"io"
	"os"

	"github.com/spf13/cobra"

	"everpage/cmd/internal/values"
	"everpage/pageapi"
	pb "everpage/pageapi/pagepb/everpage/v1"
)

func newCheck(g *globals) *cobra.Command {
	return &cobra.Command{
		Use:   "check",
		Short: "Scan the page store on one node's disk for corruption",
		Long: `Read the whole page store of one node and report every violated invariant: key order, checksums,
deltas without a base image, and sizes.

The exit code is 6 if a violation is found. The node then fetches the corrupt shards again from
another replica or from the object store. Run the command again afterwards.` + checksHelp,
		Example: `  everpage check
  everpage check --server 10.0.0.5:5430`,
		Args: cobra.NoArgs,
		RunE: g.connected(func(cmd *cobra.Command, _ []string, client *pageapi.Client) error {
			admin, address, err := client.Admin(cmd.Context())
			if err != nil {
				return err
			}
			stream, err := admin.Check(cmd.Context(), &pb.CheckRequest{})
			if err != nil {
				return pageapi.CallError(address, err)
			}
			result := struct {
				Keys       uint64   `json:"keys"`
				Bytes      uint64   `json:"bytes"`
				Violations []string `json:"violations"`
			}{Violations: []string{}}
			p := newProgress(os.Stderr, g.quiet)
			for {
				m, err := stream.Recv()
				if errors.Is(err, io.EOF) {
					return errors.New("the check ended early: the node returned no result")
				}
				if err != nil {
					return pageapi.CallError(address, err)
				}
				result.Keys, result.Bytes = m.Keys, m.Bytes
				if m.Violation != "" {
					result.Violations = append(result.Violations, m.Violation)
				}
				p.Show("checking", int64(m.Bytes), 0, fmt.Sprintf("%d keys, %s", m.Keys, values.Size(m.Bytes)))
				if m.Done {
					break
				}
			}
			p.Done()
			if err := g.print(cmd.OutOrStdout(), result, func(w io.Writer) error {
				for _, v := range result.Violations {
					fmt.Fprintln(w, v)
				}
				_, err := fmt.Fprintf(w, "%d keys, %s checked, %s\n", result.Keys, values.Size(result.Bytes), count(len(result.Violations), "violation"))
				return err
			}); err != nil {
				return err
			}
			if n := len(result.Violations); n > 0 {
				return verifyError{fmt.Errorf("the page store has %s", count(n, "invariant violation"))}
			}
			return nil
		}),
	}
}
