package main

import (
	"context"
	"fmt"
	"io"
	"strings"
	"time"

	"github.com/spf13/cobra"
	"golang.org/x/sync/errgroup"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	"everpage/cmd/clone"
	"everpage/cmd/everpage/internal/sourcelist"
	"everpage/cmd/internal/doctor"
	"everpage/cmd/node"
	"everpage/pageapi"
	pb "everpage/pageapi/pagepb/everpage/v1"
	"everpage/wal/pg"
)

func newDoctor(g *globals) *cobra.Command {
	var clones string
	cmd := &cobra.Command{
		Use:   "doctor",
		Short: "Diagnose the whole deployment and suggest remedies",
		Long: `Check the whole deployment: the primary, the nodes, the object store, and the clones on this
machine. For each fault, the command reports the cause and a remedy.

A check is reported as "ok" only if it could be performed; otherwise it is listed as "not checked",
with the reason. A warning is a risk, or an error that may be transient. The exit code is 1 if there
is a fault.

Without --source, all sources are checked, each within --timeout, and a fault in any of them counts.

Each node tests the object store by writing and deleting one object for each source. Nothing else is
changed.` + checksHelp,
		Example: `  everpage doctor
  everpage doctor -o json --server 10.0.0.5:5430`,
		Args: cobra.NoArgs,
		RunE: func(cmd *cobra.Command, _ []string) error {
			results, err := g.diagnose(cmd.Context(), clone.Home(clones))
			if err != nil {
				return err
			}
			v, faults := doctorJSON(results)
			if err := g.print(cmd.OutOrStdout(), v, func(w io.Writer) error { return printDoctor(w, results) }); err != nil || v.Healthy {
				return err
			}
			return fmt.Errorf("found %s", count(faults, "fault"))
		},
	}
	cmd.Flags().StringVar(&clones, "clones", defaultClones(), "`directory` that holds this account's clones")
	return cmd
}

type doctorView struct {
	Healthy   bool            `json:"healthy"`
	Checks    []checkView     `json:"checks"` // those that are ok or found a fault
	Warnings  []doctor.Fault  `json:"warnings"`
	Unchecked []uncheckedView `json:"unchecked"`
}

type uncheckedView struct {
	Name    string   `json:"name"`
	Reasons []string `json:"reasons"`
}

type checkView struct {
	Name   string         `json:"name"`
	What   string         `json:"what"` // is so, if there are no faults
	Faults []doctor.Fault `json:"faults"`
}

func doctorJSON(results []doctor.Result) (v doctorView, faults int) {
	v = doctorView{Checks: []checkView{}, Warnings: []doctor.Fault{}, Unchecked: []uncheckedView{}}
	for _, c := range results {
		faults += len(c.Faults)
		v.Warnings = append(v.Warnings, c.Warnings...)
		if len(c.Unchecked) > 0 {
			v.Unchecked = append(v.Unchecked, uncheckedView{c.Name, c.Unchecked})
		}
		if len(c.Faults) > 0 || len(c.Warnings)+len(c.Unchecked) == 0 {
			v.Checks = append(v.Checks, checkView{c.Name, c.What, append([]doctor.Fault{}, c.Faults...)})
		}
	}
	v.Healthy = faults == 0
	return v, faults
}

func printDoctor(w io.Writer, results []doctor.Result) error {
	var passed, unchecked, warnings, faults strings.Builder
	describe := func(b *strings.Builder, label string, list []doctor.Fault) {
		for _, f := range list {
			where := f.Check
			if f.Source != "" {
				where += ", source " + f.Source
			}
			if f.Node != "" {
				where += ", " + f.Node
			}
			fmt.Fprintf(b, "\n%-6s %s: %s\ncause  %s\nremedy %s\n", label, where, f.Fault, f.Cause, f.Cure)
		}
	}
	for _, c := range results {
		if len(c.Faults)+len(c.Warnings)+len(c.Unchecked) == 0 {
			fmt.Fprintf(&passed, "ok     %s: %s\n", c.Name, c.What)
		}
		if len(c.Unchecked) > 0 {
			fmt.Fprintf(&unchecked, "not checked  %s: %s\n", c.Name, strings.Join(c.Unchecked, "; "))
		}
		describe(&warnings, "WARNING", c.Warnings)
		describe(&faults, "FAULT", c.Faults)
	}
	text := passed.String() + faults.String() + warnings.String()
	if unchecked.Len() > 0 {
		text += "\n" + unchecked.String()
	}
	_, err := io.WriteString(w, text)
	return err
}

// sourcesAtOnce bounds how many sources are examined at a time. One with a dead primary may take all of --timeout.
const sourcesAtOnce = 8

// diagnose checks the cluster, and the source of --source or else all of them.
func (g *globals) diagnose(ctx context.Context, home clone.Home) ([]doctor.Result, error) {
	gather := func(source string, with func(context.Context, *pageapi.Client, clone.Home) (*doctor.Report, error)) (r *doctor.Report, err error) {
		one := *g
		one.source = source
		err = one.withClient(ctx, func(ctx context.Context, c *pageapi.Client) (err error) {
			r, err = with(ctx, c, home)
			return err
		})
		return r, err
	}
	var listed *pb.ListSourcesResponse
	if err := g.withClient(ctx, func(ctx context.Context, c *pageapi.Client) (err error) {
		listed, err = severalSources(ctx, c)
		return err
	}); err != nil {
		return nil, err
	}
	var sources []doctor.Source
	for _, s := range listed.Sources {
		if sourcelist.Live(s) && (g.source == "" || g.source == s.Name) {
			sources = append(sources, doctor.Source{Status: s})
		}
	}
	if len(listed.Sources) == 0 || g.source != "" && len(sources) == 0 { // the default source, or an error
		r, err := gather(g.source, examine)
		if err != nil {
			return nil, err
		}
		return doctor.Run(r), nil
	}
	cluster, err := gather(pageapi.DefaultSource, examineNodes)
	if err != nil {
		return nil, err
	}
	var all errgroup.Group
	all.SetLimit(sourcesAtOnce)
	for i, s := range sources {
		all.Go(func() (err error) {
			if sources[i].Report, err = gather(s.Status.Name, examine); err != nil {
				sources[i].Error = pg.Text(err.Error())
			}
			return ctx.Err()
		})
	}
	if err := all.Wait(); err != nil {
		return nil, err
	}
	return doctor.RunSources(cluster, sources), nil
}

// examineNodes gathers the state of the nodes and of the clients.
func examineNodes(ctx context.Context, c *pageapi.Client, home clone.Home) (*doctor.Report, error) {
	admin, address, err := c.Admin(ctx)
	if err != nil {
		return nil, err
	}
	r := &doctor.Report{Version: node.Version(), Began: time.Now()}
	if r.Status, err = admin.Status(ctx, &pb.StatusRequest{}); err != nil {
		return nil, pageapi.CallError(address, err)
	}
	r.Ended = time.Now()
	return r, addClients(ctx, r, admin, address, home)
}

// examine gathers what the checks look at. Only that no node answers is an error: all else is for the checks.
func examine(ctx context.Context, c *pageapi.Client, home clone.Home) (*doctor.Report, error) {
	r, err := examineNodes(ctx, c, home)
	if err != nil {
		return nil, err
	}
	admin, address, err := c.Admin(ctx)
	if err != nil {
		return nil, err
	}
	if r.Info, err = admin.Info(ctx, &pb.InfoRequest{}); err != nil {
		return nil, pageapi.CallError(address, err)
	}
	service, address, err := c.Backup(ctx)
	if err != nil {
		return nil, err
	}
	if r.Retention, err = service.Retention(ctx, &pb.RetentionRequest{}); err != nil {
		return nil, pageapi.CallError(address, err)
	}
	// The primary and the object store may each use up the time, so they come last and side by side.
	var all errgroup.Group
	if r.Status.Follow.State != "detached" {
		all.Go(func() error {
			resp, err := admin.Attach(ctx, &pb.AttachRequest{DryRun: true, Followed: true})
			if r.Primary = resp.GetChecks(); err != nil {
				r.PrimaryError = pageapi.CallError(address, err).Error()
			}
			return nil
		})
	}
	var alive []*pb.NodeStatus
	for _, n := range r.Status.Nodes {
		if n.Alive {
			alive = append(alive, n)
		}
	}
	r.Stores = make([]doctor.Store, len(alive))
	for i, n := range alive {
		all.Go(func() error {
			r.Stores[i] = storeOf(ctx, c, n)
			return nil
		})
	}
	return r, all.Wait()
}

// addClients adds the certificates of clients, and this account's clones.
func addClients(ctx context.Context, r *doctor.Report, admin pb.AdminServiceClient, address string, home clone.Home) error {
	certificates, err := admin.ListCertificates(ctx, &pb.ListCertificatesRequest{})
	if err != nil {
		return pageapi.CallError(address, err)
	}
	for _, x := range certificates.Certificates {
		if !x.Revoked {
			renew := fmt.Sprintf("everpage cert issue %s --role %s", shellQuote(x.Name), x.Role)
			for _, source := range x.Sources {
				renew += " --source " + source
			}
			r.Certificates = append(r.Certificates, doctor.Certificate{Name: x.Name, Ends: time.Unix(x.Expires, 0), Renew: renew})
		}
	}
	clones, err := home.Reading()
	if err != nil {
		return err
	}
	for _, x := range clones {
		r.Clones = append(r.Clones, doctor.Clone{Name: x.Name, Branch: x.Branch, LSN: x.LSN})
	}
	return nil
}

// storeOf asks a node what it sees of the object store, and has it write there.
func storeOf(ctx context.Context, c *pageapi.Client, n *pb.NodeStatus) doctor.Store {
	s := doctor.Store{Node: n.Name}
	err := func() error {
		service, err := c.BackupOf(n.Address)
		if err != nil {
			return err
		}
		if s.Backups, err = service.Backups(ctx, &pb.BackupsRequest{}); status.Code(err) == codes.FailedPrecondition {
			s.Absent = true
			return nil
		} else if err != nil {
			return err
		}
		probed, err := service.ProbeStore(ctx, &pb.ProbeStoreRequest{Examine: true})
		s.Examined, s.Problems = probed.GetExamined(), probed.GetProblems()
		s.Denied = status.Code(err) == codes.PermissionDenied
		return err
	}()
	switch {
	case err != nil && s.Backups != nil && ctx.Err() != nil: // the node answers: it waits for the object store
		s.Error = "timed out waiting for " + s.Backups.Store
		if s.Backups.Error != "" {
			s.Error += ": " + s.Backups.Error
		}
	case err != nil && s.Backups == nil:
		s.NodeError = pg.Text(pageapi.CallError(n.Address, err).Error())
	case err != nil:
		s.Error = pg.Text(strings.TrimPrefix(err.Error(), fmt.Sprintf("rpc error: code = %s desc = ", status.Code(err))))
	}
	return s
}
