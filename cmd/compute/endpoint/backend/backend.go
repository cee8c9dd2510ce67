// Package backend connects the SQL endpoint to a cluster: it implements sqlproxy.Backend with the page service, a pool
// of clones and a host for the servers of branches. The Branch of a position or a moment is the number of a lineage.
package backend

import (
	"context"
	"log/slog"
	"slices"
	"sync"
	"time"

	"everpage/cmd/compute/clone"
	"everpage/cmd/compute/endpoint/branchserver"
	"everpage/cmd/compute/endpoint/sqlproxy"
	"everpage/cmd/internal/sources"
	"everpage/pageapi"
)

// Cluster implements sqlproxy.Backend. Its fields must not change after the first call.
type Cluster struct {
	Client     *pageapi.Client // of the default source; see sources.ReachCluster
	Connect    func(source string) (*pageapi.Client, error)
	Pool       *clone.Pool // all sources share it, and so its limits
	Host       *branchserver.Host
	Only       string        // the source to serve, with its branches; empty for all
	HBAFile    string        // replaces the primary's pg_hba.conf, unless it is empty
	CloneFlags string        // with which a suggested command finds the pool's clones
	Timeout    time.Duration // of each request
	Log        *slog.Logger

	mu     sync.Mutex
	byName map[string]*source
}

// Close closes Client and the clients that Connect has returned.
func (c *Cluster) Close() {
	c.Client.Close()
	c.mu.Lock()
	defer c.mu.Unlock()
	for _, src := range c.byName {
		src.client.Close()
	}
}

// Sources lists the sources that clients may use.
func (c *Cluster) Sources(ctx context.Context) ([]string, error) {
	if c.Only != "" {
		return []string{c.Only}, nil
	}
	ctx, cancel := context.WithTimeout(ctx, c.Timeout)
	defer cancel()
	list, err := sources.List(ctx, c.Client)
	return sources.UsableNames(list), err
}

// Announce warns at the start if the rules of the implied source are not known, and fails if Only does not exist. It
// does not wait long for a node.
func (c *Cluster) Announce(ctx context.Context) error {
	ctx, cancel := context.WithTimeout(ctx, 5*time.Second)
	defer cancel()
	list, err := sources.List(ctx, c.Client)
	names := sources.UsableNames(list)
	if name := c.Only; name != "" {
		if err == nil && name != pageapi.DefaultSource && !slices.Contains(names, name) {
			return pageapi.Errorf(pageapi.NotFound, `source %q does not exist; run "everpage source list" to see the sources`, name)
		}
		names = []string{name}
	}
	name := sqlproxy.Implied(names)
	if name == "" {
		return nil
	}
	src, err := c.get(name)
	if err == nil {
		src.announce(ctx)
	}
	return err
}

func (c *Cluster) get(name string) (*source, error) {
	c.mu.Lock()
	defer c.mu.Unlock()
	if src := c.byName[name]; src != nil {
		return src, nil
	}
	client, err := c.Connect(name)
	if err != nil {
		return nil, err
	}
	log := c.Log
	if name != pageapi.DefaultSource {
		log = log.With("source", name)
	}
	if c.byName == nil {
		c.byName = map[string]*source{}
	}
	c.byName[name] = &source{cluster: c, name: name, client: client, log: log}
	return c.byName[name], nil
}

// Source connects to a source or a branch.
func (c *Cluster) Source(name string) (sqlproxy.Source, error) { return c.get(name) }
