package main

import (
	"context"
	"errors"
	"fmt"
	"net"
	"os"
	"path/filepath"
	"time"

	"everpage/cmd/node"
	"everpage/wal/retry"
)

// The package's node is unprivileged, so the parts that start clones run in everpage-part@NAME.service, as root. The node
// creates an empty file for each part, which is the condition of that unit. The unit reads the settings itself, so the
// node cannot make root do anything that they do not say. It listens on a socket only to show that it runs.

// unitPoll is how often the node looks for a unit.
const unitPoll = 15 * time.Second

func unitSocket(server string, p part) string { return "@everpage-" + p.name + "-unit/" + server }

// requestUnits must precede the node's report that it is ready, after which systemd tests the conditions.
func requestUnits(dir string, parts []part) error {
	for _, p := range parts {
		if err := os.WriteFile(filepath.Join(dir, p.name), nil, 0o600); err != nil {
			return fmt.Errorf("--delegate-to: %w", err)
		}
	}
	return nil
}

// watchUnit tells doctor whether the unit of a part runs, until ctx ends.
func watchUnit(ctx context.Context, n node.Running, server string, p part) error {
	unit := "everpage-part@" + p.name
	remedy := fmt.Sprintf(`correct what "journalctl -u %s" shows, then run: systemctl restart everpage`, unit)
	for retry.Sleep(ctx, unitPoll) == nil {
		conn, err := net.Dial("unix", unitSocket(server, p))
		if err != nil {
			n.Report(unit, fmt.Errorf("the unit for %s is not running", p.setting), remedy)
			continue
		}
		_ = conn.Close() // nothing was sent
		n.Report(unit, nil, "")
	}
	return ctx.Err()
}

// runAsUnit runs a part where watchUnit finds it.
func runAsUnit(ctx context.Context, local *globals, p part) error {
	listener, err := net.Listen("unix", unitSocket(local.server, p))
	if err != nil {
		return fmt.Errorf("the part %s seems to be running already: %w", p.name, err)
	}
	defer listener.Close()
	go func() {
		for {
			conn, err := listener.Accept()
			if err != nil {
				return
			}
			_ = conn.Close() // connecting was the whole question
		}
	}()
	err = p.run(ctx, local)
	if ctx.Err() != nil && errors.Is(err, context.Canceled) {
		return nil
	}
	return err
}
