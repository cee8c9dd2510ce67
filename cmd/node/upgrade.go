package node

import (
	"context"
	"errors"
	"net"

	"everpage/cmd/node/internal/rpc"
)

// errUpgraded makes the node start over.
var errUpgraded = errors.New("the cluster's format has been upgraded")

// upgradeCluster raises the format of a cluster from before release 0.8. The node answers only its peers meanwhile, and
// has opened no page store, so the earlier release can still run if this fails. It uses up the listeners.
func (n *node) upgradeCluster(ctx context.Context, listeners []net.Listener) error {
	server := rpc.NewServer(n.cluster, n.door, n.cfg.Logger)
	serve := func(ctx context.Context) error { return server.ServeMembership(ctx, listeners) }
	raise := func(ctx context.Context) error {
		if err := n.cluster.RaiseToMinFormat(ctx); err != nil {
			return err
		}
		return errUpgraded
	}
	return runAll(ctx, []func(context.Context) error{serve, raise})
}
