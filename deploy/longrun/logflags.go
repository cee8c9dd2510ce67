package main

import (
	"context"
	"flag"
	"fmt"
	"io"

	"everpage/deploy/internal/runstate"
)

// logFlags selects the log that a run appends to. Work that the log already records counts toward the run's goal.
type logFlags struct {
	log    string
	resume bool
}

func (l *logFlags) register(f *flag.FlagSet) {
	f.BoolVar(&l.resume, "resume", false, "keep a log in the cache directory, and continue from it if it exists")
	f.StringVar(&l.log, "log", "", "like -resume, with this `file` as the log")
}

// resolve sets l.log for a run of the given name. It stays empty if the run keeps no log.
func (l *logFlags) resolve(ctx context.Context, name string, out io.Writer) (err error) {
	if !l.resume && l.log == "" {
		return nil
	}
	if l.log, err = runstate.Path(ctx, l.log, name+".log"); err != nil {
		return err
	}
	_, err = fmt.Fprintf(out, "progress is recorded in %s; delete it to start over\n", l.log)
	return err
}
