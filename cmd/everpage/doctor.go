package main

import (
	"context"
	"fmt"
	"io"
	"slices"
	"strings"

	"github.com/spf13/cobra"
	"golang.org/x/sync/errgroup"

	"everpage/cmd/compute/clone"
	"everpage/cmd/doctor"
	"everpage/cmd/doctor/examine"
	"everpage/cmd/everpage/internal/sourcelist"
	"everpage/pageapi"
	pb "everpage/pageapi/pagepb/everpage/v1"
	"everpage/wal/pg"
)

func newDoctor(g *globals) *cobra.Command {
	var clones string
	var accepted []string
	cmd := &cobra.Command{
		Use:   "doctor",
		Short: "Diagnose the whole deployment and suggest remedies",
		Long: `Check the whole deployment: the primary, the nodes, the object store, and the clones on this
machine. For each fault, the command reports the cause and a remedy, beginning with the worst. What
follows from a node, a primary or an object store that is down is listed as an effect of that fault.

A check is reported as "ok" only if it could be performed; otherwise it is listed as "not checked",
with the reason. A warning is a risk, or an error that may be transient. The exit code is 1 if there
is a fault.

The command also warns of what the installation lacks for production, such as grants, a retention or
an object store. If that is deliberate, --accept-risk ends the warning.

Without --source, all sources are checked, each within --timeout, and a fault in any of them counts.

Each node tests the object store by writing and deleting one object for each source. Nothing else is
changed.` + checksHelp,
		Example: `  everpage doctor
  everpage doctor --accept-risk no-retention
  everpage doctor -o json --server 10.0.0.5:5430`,
		Args: cobra.NoArgs,
		RunE: func(cmd *cobra.Command, _ []string) error {
			for i, risk := range accepted {
				accepted[i] = strings.ToLower(strings.TrimSpace(risk))
				if !slices.Contains(doctor.Risks, accepted[i]) {
					return usageError{fmt.Errorf("--accept-risk: unknown risk %q; use %s", risk, strings.Join(doctor.Risks, ", "))}
				}
			}
			results, err := g.diagnose(cmd.Context(), clone.Home(clones))
			if err != nil {
				return err
			}
			results = append(results, diagnoseMachine(cmd.Context())...)
			doctor.Accept(results, accepted)
			v := doctorJSON(results)
			if err := g.print(cmd.OutOrStdout(), v, func(w io.Writer) error { return printDoctor(w, results) }); err != nil || v.Healthy {
				return err
			}
			return fmt.Errorf("found %s", count(len(v.Faults), "fault"))
		},
	}
	cmd.Flags().StringVar(&clones, "clones", defaultClones(), "`directory` that holds this account's clones")
	cmd.Flags().StringSliceVar(&accepted, "accept-risk", nil, "do not warn of these `risks`: "+strings.Join(doctor.Risks, ", "))
	return cmd
}

// diagnoseMachine warns of what this machine lacks for clones. It has no result otherwise, since it starts no server.
func diagnoseMachine(ctx context.Context) []doctor.Result {
	r := doctor.Result{Name: "this machine"}
	for _, lack := range clone.Lacks(ctx) {
		r.Warnings = append(r.Warnings, doctor.Fault{Check: r.Name, Fault: lack.Effect, Cause: lack.Cause, Cure: lack.Remedy, Risk: "no-" + lack.Name})
	}
	if len(r.Warnings) == 0 {
		return nil
	}
	return []doctor.Result{r}
}

type doctorView struct {
	Healthy   bool            `json:"healthy"`
	Checks    []checkView     `json:"checks"` // those that are ok or found a fault
	Faults    []doctor.Fault  `json:"faults"` // of all checks, the worst first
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

func doctorJSON(results []doctor.Result) doctorView {
	v := doctorView{Checks: []checkView{}, Faults: doctor.Faults(results), Warnings: []doctor.Fault{}, Unchecked: []uncheckedView{}}
	for _, c := range results {
		v.Warnings = append(v.Warnings, c.Warnings...)
		if len(c.Unchecked) > 0 {
			v.Unchecked = append(v.Unchecked, uncheckedView{c.Name, c.Unchecked})
		}
		if len(c.Faults) > 0 || len(c.Warnings)+len(c.Unchecked) == 0 {
			v.Checks = append(v.Checks, checkView{c.Name, c.What, append([]doctor.Fault{}, c.Faults...)})
		}
	}
	v.Healthy = len(v.Faults) == 0
	return v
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
			fmt.Fprintf(b, "\n%-6s %s: %s\ncause  %s\n", label, where, f.Fault, f.Cause)
			for _, e := range f.Effects {
				fmt.Fprintf(b, "effect %s\n", effectText(e))
			}
			fmt.Fprintf(b, "remedy %s\n", f.Cure)
			if f.Risk != "" {
				fmt.Fprintf(b, "       if this is deliberate: everpage doctor --accept-risk %s\n", f.Risk)
			}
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
	}
	describe(&faults, "FAULT", doctor.Faults(results))
	text := passed.String() + faults.String() + warnings.String()
	if unchecked.Len() > 0 {
		text += "\n" + unchecked.String()
	}
	_, err := io.WriteString(w, text)
	return err
}

func effectText(e doctor.Effect) string {
	text := e.Effect
	if e.Source != "" {
		text = "source " + e.Source + ": " + text
	}
	if len(e.Nodes) > 0 {
		text += " (reported by " + strings.Join(e.Nodes, ", ") + ")"
	}
	return text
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
		r, err := gather(g.source, examine.Source)
		if err != nil {
			return nil, err
		}
		return doctor.Run(r), nil
	}
	cluster, err := gather(pageapi.DefaultSource, examine.Nodes)
	if err != nil {
		return nil, err
	}
	var all errgroup.Group
	all.SetLimit(sourcesAtOnce)
	for i, s := range sources {
		all.Go(func() (err error) {
			if sources[i].Report, err = gather(s.Status.Name, examine.Source); err != nil {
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
