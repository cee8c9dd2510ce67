package main

import (
	"context"
	"fmt"
	"io"
	"os"
	"path/filepath"

	"github.com/spf13/cobra"

	"everpage/cluster/pki"
	"everpage/cmd/compute/clone"
	"everpage/cmd/compute/restore"
	"everpage/cmd/internal/hint"
	"everpage/cmd/target"
	"everpage/pageapi"
)

// restoreEnv returns what package restore needs of a command. client may be nil.
func (g *globals) restoreEnv(client *pageapi.Client) restore.Env {
	env := restore.Env{
		Client: client, Server: g.server, Source: g.source, Access: g.access, AccessFlags: g.accessFlags(), Timeout: g.timeout,
		Messages: os.Stderr, Hint: g.hint, Label: g.currentLabel,
		NewProgress: func() restore.Progress { return newProgress(os.Stderr, g.quiet) },
	}
	if g.backup != nil {
		env.Backup = g.backup
	}
	return env
}

func (r *restoreFlags) run(cmd *cobra.Command, args []string) error {
	home, err := filepath.Abs(r.clones)
	if err != nil {
		return err
	}
	job := &restore.Restore{Request: r.Request, Env: r.g.restoreEnv(nil)}
	job.Home, job.SupervisorService = clone.Home(home), supervisorService(r.clones)
	if r.clones != defaultClones() {
		job.HomeFlag = " --clones " + hint.Quote(r.clones)
	}
	write := r.g.connected(func(cmd *cobra.Command, _ []string, client *pageapi.Client) error {
		r.connect(job, client)
		if r.dryRun {
			return r.runDry(cmd, job)
		}
		return r.write(cmd, job)
	})
	switch {
	case r.remount || r.unmount:
		return r.manage(cmd, job)
	case !r.Replace:
		return write(cmd, args)
	}
	return job.Claim(func() error {
		if err := r.checkFlags(); err != nil {
			return err
		}
		job.Request = r.Request
		return write(cmd, args)
	})
}

// connect completes the environment of a restore that has a client.
func (r *restoreFlags) connect(job *restore.Restore, client *pageapi.Client) {
	g := r.g
	job.Client, job.Source = client, g.source
	job.NewResolver = func() *target.Resolver {
		resolver := g.targets(client, "restore")
		resolver.Zones.Now = g.task.Now
		return resolver
	}
	job.Resolve = func(ctx context.Context, resolver *target.Resolver, s target.Spec) (target.Point, error) {
		point, err := g.resolve(ctx, resolver, s)
		if err != nil {
			return point, err
		}
		for _, note := range g.reusedTargetNotes(ctx, client, s, point.Branch) {
			point.Note = target.JoinNotes(point.Note, note)
		}
		return point, nil
	}
	job.ConnectAdmin = func() (*pageapi.Client, string, error) { return r.connectAdmin(client.Source()) }
}

func (r *restoreFlags) connectAdmin(source string) (_ *pageapi.Client, accessFlags string, _ error) {
	admin := *r.g
	if r.takeOverCert != "" {
		path, err := filepath.Abs(r.takeOverCert) // the printed command may be run in another directory
		if err != nil {
			return nil, "", err
		}
		admin.access.TLS = pki.Files{Certificate: path, Authority: r.g.access.TLS.Authority}
		if _, err := admin.access.Dialer(); err != nil {
			return nil, "", usageError{fmt.Errorf("--take-over-cert: %w", err)}
		}
	}
	admin.others = nil
	client, err := admin.clientFor(source)
	return client, admin.accessFlags(), err
}

func (r *restoreFlags) write(cmd *cobra.Command, job *restore.Restore) error {
	v, err := job.Run(cmd.Context())
	if err != nil {
		return err
	}
	warnOfDamage(os.Stderr, v.Damaged)
	if err := r.g.print(cmd.OutOrStdout(), v, func(w io.Writer) error { return printRestored(w, v) }); err != nil {
		return err
	}
	if n := len(v.Missing); n > 0 {
		return fmt.Errorf("%d damaged indexes were omitted and marked invalid; rebuild them with REINDEX", n)
	}
	return salvageError(v.Salvage)
}

func (r *restoreFlags) runDry(cmd *cobra.Command, job *restore.Restore) error {
	v, err := job.RunDry(cmd.Context())
	if err != nil {
		return err
	}
	if err := r.g.print(cmd.OutOrStdout(), v, func(w io.Writer) error { return printDryRun(w, v) }); err != nil || v.First == nil {
		return err
	}
	return refusedError{v.First}
}

// refusedError has the exit code of its cause, which is printed already.
type refusedError struct{ cause error }

func (refusedError) Error() string { return "the restore would be refused" }

func (e refusedError) Unwrap() error { return e.cause }

func (r *restoreFlags) manage(cmd *cobra.Command, job *restore.Restore) error {
	home := func() (clone.Home, error) { return job.Home, nil }
	v, err := job.Manage(cmd.Context(), restore.Change{
		Unmount: r.unmount, Force: r.force, AllowReplaced: r.allowReplaced, DiskText: r.diskText,
		Redirect: func(name string) (bool, error) { return redirectClone(cmd, r.g, home, name) },
	})
	if err != nil {
		return err
	}
	if err := r.g.print(cmd.OutOrStdout(), v, func(w io.Writer) error { return printMounted(w, v) }); err != nil {
		return err
	}
	return salvageError(v.Salvage)
}
