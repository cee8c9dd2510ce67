package main

import (
	"context"
	"errors"
	"fmt"
	"strings"
	"time"

	"github.com/spf13/cobra"

	"everpage/cmd/compute/clone"
	"everpage/pageapi"
	"everpage/wal/retry"
)

// redirectClone points a clone or a mounted restore at the nodes of --server, if that flag names any. The environment, the
// configuration file and unit files set the flag routinely, so a failure is usually only a warning. It is an error if the
// command line has a new address, and the known ones do not serve the clone.
func redirectClone(cmd *cobra.Command, g *globals, home homeFunc, name string) (redirected bool, _ error) {
	if !cmd.Flags().Changed("server") {
		return false, nil
	}
	h, err := home()
	if err != nil {
		return false, err
	}
	servers := strings.Split(g.server, ",")
	redirect := func() error {
		ctx, cancel := context.WithTimeout(cmd.Context(), g.timeout)
		defer cancel()
		return h.Redirect(ctx, name, servers, g.access)
	}
	err = redirect()
	if _, missing := errors.AsType[*clone.NotFoundError](err); err == nil || missing {
		return !missing, nil
	}

	asking, cancel := context.WithTimeout(cmd.Context(), g.timeout)
	defer cancel()
	if !g.typed["server"] || !h.NeedsRedirect(asking, name, servers) {
		fmt.Fprintf(cmd.ErrOrStderr(), "warning: could not switch clone %s to %s, so it keeps its servers: %v\n", name, g.server, err)
		return false, nil
	}

	waiting, cancel := context.WithTimeout(cmd.Context(), g.timeout)
	defer cancel()
	for pageapi.CodeOf(err) == pageapi.Unavailable {
		if retry.Sleep(waiting, 200*time.Millisecond) != nil {
			err = fmt.Errorf("%w; if the node is starting or replaying WAL, repeat the command, or raise --timeout", err)
			break
		}
		err = redirect()
	}
	if err != nil {
		return false, fmt.Errorf("could not switch to %s, and the previous nodes do not serve the pages: %w", g.server, err)
	}
	return true, nil
}
