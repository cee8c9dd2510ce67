package main

import (
	"context"
	"fmt"
	"strings"
	"time"

	"github.com/coreos/go-systemd/v22/daemon"

	"everpage/cmd/node"
)

// statusEvery is how often systemd is told how the node is, if it doesn't want to know more often.
const statusEvery = 10 * time.Second

// tellSystemd tells systemd that the node answers, how it is, and that it ends (sd_notify(3)). If systemd did not start this process, it only waits for ctx.
// A node that hangs tells nothing any more: systemd's watchdog then restarts it. One that lost its primary still answers reads, and is not restarted for that.
func tellSystemd(ctx context.Context, n node.Running) error {
	told, err := daemon.SdNotify(false, "READY=1\nSTATUS="+oneLine(n.Health()))
	if err != nil {
		return fmt.Errorf("could not notify systemd that the node is ready: %w", err)
	}
	if !told {
		<-ctx.Done()
		return ctx.Err()
	}
	every := statusEvery
	if watchdog, err := daemon.SdWatchdogEnabled(false); err == nil && watchdog > 0 {
		every = min(every, watchdog/3)
	}
	tick := time.NewTicker(every)
	defer tick.Stop()
	for {
		select {
		case <-ctx.Done():
			if !node.Restarting(ctx) {
				_, _ = daemon.SdNotify(false, "STOPPING=1\nSTATUS=stopping")
			}
			return ctx.Err()
		case <-tick.C:
			_, _ = daemon.SdNotify(false, "WATCHDOG=1\nSTATUS="+oneLine(n.Health())) // if it gets lost, the next one tells it
		}
	}
}

func oneLine(s string) string { return strings.Join(strings.Fields(s), " ") }

// notifyReady tells systemd, if it started this process, that later units can start. Children do not inherit its socket.
func notifyReady() {
	_, _ = daemon.SdNotify(true, daemon.SdNotifyReady) // if it gets lost, systemd reports a timeout
}
