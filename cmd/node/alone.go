package node

import (
	"errors"
	"path/filepath"

	"everpage/cluster"
	"everpage/wal/stream"
)

// MakeAlone makes the node in cfg.Data the only member of its cluster, for use after the permanent loss of a quorum.
// The node must be stopped. It removes the given sources, which the node does not host, and returns the names of the
// nodes that were removed.
func MakeAlone(cfg Config, sources []string) (lost []string, err error) {
	if err := cfg.complete(); err != nil {
		return nil, err
	}
	if err := refuseOld(cfg.Data); err != nil {
		return nil, err
	}
	lock, err := lockData(cfg.Data)
	if err != nil {
		return nil, err
	}
	defer func() { err = errors.Join(err, lock.Close()) }()
	own := cluster.Config{Dir: filepath.Join(cfg.Data, clusterDir), Name: cfg.Node, Cluster: cfg.Cluster, Logger: cfg.Logger}
	return cluster.MakeAlone(own, sources, func(name string) (string, error) {
		return stream.NodeSlot(cfg.Cluster, name)
	})
}
