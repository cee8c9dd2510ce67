package main

import (
	"context"
	"crypto/rand"
	"errors"
	"fmt"
	"io"
	"os"
	"time"

	"github.com/spf13/cobra"

	"everpage/cluster/command"
	"everpage/cmd/everpage/internal/call"
	"everpage/cmd/target"
	"everpage/pageapi"
	"everpage/pageapi/datadir"
	pb "everpage/pageapi/pagepb/everpage/v1"
	"everpage/wal/pg"
	"everpage/wal/retry"
)

// This file has an administrator's commands for "everpage primary".

func newHistoryHandOver(g *globals) *cobra.Command {
	req := &pb.HandOverRequest{}
	c := &cobra.Command{
		Use:   "hand-over",
		Short: `Let "everpage primary" succeed the attached primary`,
		Long: `Let a waiting "everpage primary" take over from the attached server at its next clean shutdown,
even if that is part of a restart. Then keep the old server stopped: the nodes no longer acknowledge
it, but it would accept asynchronous commits.

The successor has the configuration that the nodes have captured last. It lacks the statistics, the
replication slots and the rows of unlogged tables, so a server with slots or unlogged tables is
refused without --force.

After "everpage detach" of a database that "everpage primary" has run, this command undoes that.`,
		Example: `  everpage history hand-over
  everpage history hand-over --cancel`,
		Args: cobra.NoArgs,
		RunE: g.connected(func(cmd *cobra.Command, _ []string, client *pageapi.Client) error {
			if !req.Cancel && !req.Force {
				if err := refuseUnlogged(cmd.Context(), client); err != nil {
					return err
				}
			}
			if _, err := callAdmin(cmd.Context(), g, pb.AdminServiceClient.HandOver, req); err != nil {
				return err
			}
			text := `"everpage primary" takes over at the primary's next clean shutdown; keep that server stopped then`
			if req.Cancel {
				text = `"everpage primary" will not take over`
			}
			return g.printf(cmd.OutOrStdout(), map[string]bool{"handed_over": !req.Cancel}, "%s\n", text)
		}),
	}
	c.Flags().BoolVar(&req.Cancel, "cancel", false, "withdraw the permission")
	c.Flags().BoolVar(&req.Force, "force", false, "accept the loss of replication slots and unlogged rows")
	commandLineOnly(c.Flags(), "cancel", "force")
	return c
}

// refuseUnlogged fails if an attached server has unlogged relations.
func refuseUnlogged(ctx context.Context, client *pageapi.Client) error {
	view, err := client.WatchPrimary(ctx, &pb.WatchPrimaryRequest{})
	if err != nil || view.Phase != pb.PrimaryView_PHASE_FOREIGN {
		return err
	}
	src, err := client.Snapshot(ctx, pageapi.Position{})
	if err != nil {
		return err
	}
	return src.Relations(ctx, src.LSN(), func(r datadir.Relation) error {
		if r.Fork == pg.InitFork {
			return errors.New("the successor would have empty unlogged tables; run ALTER TABLE ... SET LOGGED, or add --force")
		}
		return nil
	})
}

func newHistoryResume(g *globals) *cobra.Command {
	return &cobra.Command{
		Use:   "resume",
		Short: `Continue after a recovery without the machines that are lost`,
		Long: `Stop waiting for the machines of "everpage primary" that have not reported since the nodes were
recovered from the object store. "everpage doctor" names them.

The store may have missed a failover. The latest primary among the other machines then continues,
and any commits that only a missing machine has are lost.`,
		Example: `  everpage history resume`,
		Args:    cobra.NoArgs,
		RunE: func(cmd *cobra.Command, _ []string) error {
			if _, err := callAdmin(cmd.Context(), g, pb.AdminServiceClient.ConfirmRecovery, &pb.ConfirmRecoveryRequest{}); err != nil {
				return err
			}
			const text = `the nodes wait for no other machine; if none of the rest has the primary, "everpage doctor" says how to go on`
			return g.printf(cmd.OutOrStdout(), map[string]bool{"resumed": true}, "%s\n", g.hint(text))
		},
	}
}

type failOver struct {
	g               *globals
	at              targetFlags
	force, cancel   bool
	discardUnlogged bool
	suspend         bool
	to              string
}

func newHistoryFailOver(g *globals) *cobra.Command {
	f := &failOver{g: g}
	c := &cobra.Command{
		Use:   "fail-over [--to MACHINE] [--force | --lsn L | --time T | --xid X | --name N]",
		Short: `Make "everpage primary" take over once, or go back to a target`,
		Long: `Order one take-over of "everpage primary", and wait for it. The running server is shut down, and a
spare or its own machine continues in a new directory.

--force overrides a refusal that "everpage doctor" reports, and accepts what that says may be lost.
The old directory is deleted. With a recovery target, the database is set back to that point; later
changes remain readable on the old lineage.

With --suspend, nothing is ordered, and no spare takes over by itself until --cancel. The holder
then also keeps a server that hangs, and still replaces one that has crashed.

The order stays in force if this command is interrupted, until it is carried out or canceled.`,
		Example: `  everpage history fail-over
  everpage history fail-over --to db2
  everpage history fail-over --xid 4711 --before
  everpage history fail-over --cancel`,
		Args: cobra.NoArgs,
		RunE: g.connected(func(cmd *cobra.Command, _ []string, client *pageapi.Client) error {
			isOrder := f.force || f.discardUnlogged || f.to != "" || f.at.HasPoint()
			if (f.cancel || f.suspend) && (isOrder || f.cancel == f.suspend) {
				return usageError{errors.New("--cancel and --suspend cannot be used with each other, with --to or --force, or with a recovery target")}
			}
			return f.run(cmd.Context(), cmd.OutOrStdout(), client)
		}),
	}
	f.at.allFlags(c.Flags())
	c.Flags().BoolVar(&f.force, "force", false, "take over although confirmed commits or pages may be lost")
	c.Flags().BoolVar(&f.discardUnlogged, "discard-unlogged", false, "take over although the unlogged tables are too large to be passed on")
	c.Flags().BoolVar(&f.cancel, "cancel", false, "withdraw an order that was not carried out, and end a suspension")
	c.Flags().BoolVar(&f.suspend, "suspend", false, "keep the spares from taking over by themselves, as for maintenance")
	c.Flags().StringVar(&f.to, "to", "", "`machine` of the spare that is to take over: its host name or address")
	commandLineOnly(c.Flags(), "force", "discard-unlogged", "cancel", "suspend", "to", "lsn", "time", "xid", "name", "before", "branch")
	return c
}

func (f *failOver) run(ctx context.Context, w io.Writer, client *pageapi.Client) error {
	if f.suspend {
		if err := f.send(ctx, client, &pb.OrderFailoverRequest{Suspend: true}); err != nil {
			return err
		}
		return f.g.printf(w, map[string]bool{"suspended": true}, "%s\n", f.g.hint(`no spare takes over until you run "everpage history fail-over --cancel"`))
	}
	if f.cancel {
		if err := f.send(ctx, client, &pb.OrderFailoverRequest{}); err != nil {
			return err
		}
		return f.g.printf(w, map[string]bool{"canceled": true}, "no failover is ordered or suspended\n")
	}
	order := &pb.FailoverOrder{Id: rand.Text(), Force: f.force, DiscardUnlogged: f.discardUnlogged, To: f.to}
	asked, err := f.at.Parse()
	if err != nil {
		return err
	}
	if asked != (pageapi.Target{}) {
		point, err := f.g.resolve(ctx, f.g.targets(client, "fail-over"), f.at.Spec)
		if err != nil {
			return err
		}
		release, err := target.Pin(ctx, client, point.Position())
		if err != nil {
			return err
		}
		defer release()
		order.Branch, order.Lsn = point.Branch, uint64(point.LSN)
	}
	if err := f.send(ctx, client, &pb.OrderFailoverRequest{Order: order}); err != nil {
		return err
	}
	done, err := f.await(ctx, client, order.Id)
	if err != nil {
		return fmt.Errorf("%w; the order stands until it is carried out, or until: everpage history fail-over --cancel", ended(ctx, err))
	}
	if done.CarriedOut != order.Id {
		return errors.New(`the order was canceled or replaced, or another failover has followed it; see "everpage status"`)
	}
	holder := done.Holder.GetName()
	if who := (command.PrimaryAgent{Name: holder, Address: done.Holder.GetAddress()}); f.to != "" && !who.IsKnownAs(f.to) {
		return fmt.Errorf("%s has failed to take over, so the primary runs on %s", f.to, holder)
	}
	return f.g.printf(w, map[string]string{"holder": holder}, "the primary runs on %s\n", holder)
}

func (f *failOver) send(ctx context.Context, client *pageapi.Client, req *pb.OrderFailoverRequest) error {
	ctx, cancel := context.WithTimeout(ctx, f.g.timeout)
	defer cancel()
	_, err := call.Admin(ctx, client, pb.AdminServiceClient.OrderFailover, req)
	return err
}

// await returns the view once an order has ended, and the successor accepts connections. It says once if that takes long.
func (f *failOver) await(ctx context.Context, client *pageapi.Client, id string) (*pb.PrimaryView, error) {
	slow := time.Now().Add(f.g.timeout)
	for {
		if err := retry.Sleep(ctx, 100*time.Millisecond); err != nil {
			return nil, err
		}
		view, err := client.WatchPrimary(ctx, &pb.WatchPrimaryRequest{})
		if err == nil && view.Order.GetId() != id && !view.Starting {
			return view, nil
		}
		if !slow.IsZero() && time.Now().After(slow) && !f.g.quiet {
			fmt.Fprintln(os.Stderr, f.g.hint(`still waiting for an agent of "everpage primary"; "everpage doctor" may say why`))
			slow = time.Time{}
		}
	}
}
