package main

import (
	"context"
	"errors"
	"flag"
	"fmt"
	"io"
	"os"
	"path/filepath"
	"time"

	"everpage/deploy/clonetest"
)

// cloneFaultsRun is what a long run of clones that are killed was asked for.
type cloneFaultsRun struct {
	frame
	major  int
	faults int
}

// faultsPerRun is how many one clone survives, so that a long run sees several.
const faultsPerRun = 25

// cloneFaultsCommand is the long run of clones under load whose processes, node and disk fail at random moments. Those in the log count.
//
//	longrun clonefaults -faults 100 -resume
func cloneFaultsCommand(ctx context.Context, args []string, out io.Writer) error {
	var r cloneFaultsRun
	f := flag.NewFlagSet("longrun clonefaults", flag.ContinueOnError)
	f.IntVar(&r.major, "major", 15, "PostgreSQL major")
	f.IntVar(&r.faults, "faults", 0, "faults to make, those in the log included; 0: until the budget is used up")
	return r.frame.run(ctx, f, args, out, func() string { return fmt.Sprintf("clonefaults-%d", r.major) }, r.make)
}

func (r *cloneFaultsRun) make(ctx context.Context) error {
	if r.faults == 0 && r.budget == 0 {
		return errors.New("neither -faults nor -budget says when to end")
	}
	done, err := r.logged("fault=")
	if err != nil {
		return err
	}
	if err := r.head(r.major, ""); err != nil {
		return err
	}
	err = r.turns(func() bool { return r.faults == 0 || done < r.faults }, func(i int) (time.Duration, error) {
		start := time.Now()
		o := clonetest.Options{
			Binary: r.binary, Major: r.major, Dir: filepath.Join(r.dir, fmt.Sprintf("run-%d", i)), Seed: r.random.Uint64(), Faults: faultsPerRun,
			Note: func(format string, args ...any) { err = errors.Join(err, r.note(format, args...)) },
		}
		if r.faults > 0 {
			o.Faults = min(o.Faults, r.faults-done)
		}
		res, failed := clonetest.Run(ctx, o)
		if failed != nil {
			return 0, errors.Join(failed, r.note("# FAILED: %v", failed))
		}
		done += o.Faults
		return time.Since(start), errors.Join(err, os.RemoveAll(o.Dir), r.note("# clone %d: seed %d, %d commits, none lost; no statement took more than %.1f s",
			i, o.Seed, res.Commits, res.Longest.Seconds()))
	})
	if err != nil {
		return err
	}
	return r.note("# %d faults, nothing was lost and nothing was wrong, %.0f s", done, time.Since(r.began).Seconds())
}
