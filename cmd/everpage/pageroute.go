package main

import (
	"context"
	"fmt"
	"strings"

	"everpage/cluster/placement"
	"everpage/pageapi"
	"everpage/wal/pg"
)

// pageRoute says which nodes store a page, and which of them answered a read.
type pageRoute struct {
	Shard    placement.Shard `json:"shard"`
	Replicas []string        `json:"replicas"`
	Node     string          `json:"node"`
	Address  string          `json:"address"`
}

// routeOf describes the read of a page that the node at an address has answered.
func routeOf(ctx context.Context, c *pageapi.Client, key pg.PageKey, address string) (*pageRoute, error) {
	shardMap, err := c.Map(ctx)
	if err != nil {
		return nil, err
	}
	route := &pageRoute{Shard: shardMap.Shard(key), Address: address}
	for _, owner := range shardMap.Owners(key) {
		route.Replicas = append(route.Replicas, owner.Name)
	}
	for _, n := range shardMap.Nodes {
		if n.Address == address {
			route.Node = n.Name
		}
	}
	return route, nil
}

func (r *pageRoute) String() string {
	return fmt.Sprintf("shard %d is on %s; %s (%s) answered", r.Shard, strings.Join(r.Replicas, ", "), r.Node, r.Address)
}
