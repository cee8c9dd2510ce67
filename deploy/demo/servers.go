package main

import (
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strings"

	"everpage/deploy/test/nodetest"
	"everpage/deploy/test/pgtest"
	"everpage/deploy/test/primarytest"
)

// This file starts the nodes and the database.

const (
	major    = 15
	nodes    = 3
	replicas = 2
	shards   = 64
	diskMB   = 256
)

// startNodes also starts the supervisor of clones.
func (d *demo) startNodes() (err error) {
	d.binary, err = filepath.Abs(d.binary)
	if err != nil {
		return err
	}
	d.pgBin, err = pgtest.Fetch(d.ctx, major)
	if err != nil {
		return err
	}
	d.dir, err = pgtest.TempDir("", "everpage-demo-")
	if err != nil {
		return err
	}
	d.cleanup = append(d.cleanup, func() error { return os.RemoveAll(d.dir) })
	config := nodetest.Config{Binary: d.binary, Data: d.dir, Args: []string{"--store", "file://" + filepath.Join(d.dir, "store")}}
	d.cluster, err = nodetest.StartCluster(d.ctx, nodes, config, func(i int, c *nodetest.Config) {
		if i == 0 {
			c.Args = append(c.Args, "--shards", fmt.Sprint(shards), "--replicas", fmt.Sprint(replicas))
		}
	})
	if err != nil {
		return err
	}
	d.cleanup = append(d.cleanup, d.cluster.Close)
	clones, err := nodetest.StartClones(d.cluster.Nodes[0])
	if err != nil {
		return err
	}
	d.cleanup = append(d.cleanup, clones.Close)
	fmt.Printf("  They listen at %s, and keep each page on two of them.\n", d.cluster.Addresses())
	// With these in the environment, the commands look as they do on a machine with the default settings.
	return errors.Join(os.Setenv("EVERPAGE_SERVER", d.cluster.Addresses()), os.Setenv("EVERPAGE_CLONES", clones.Dir))
}

// startAgents runs "everpage primary" twice. The first creates the database, and the second is its spare.
func (d *demo) startAgents() error {
	for _, name := range []string{"db1", "db2"} {
		if err := d.addAgent(name); err != nil {
			return err
		}
	}
	d.url = strings.ReplaceAll(primarytest.URL(d.agents...), "+", "%20") // libpq takes a plus sign literally
	holder, spare := d.agents[0], d.agents[1]
	d.printCommand("primary", "db1", "--disk", fmt.Sprint(diskMB, "MB"), "--advertise", holder.Address, "--create", "&")
	if err := holder.Start(holder.CreateArgs()...); err != nil {
		return err
	}
	err := d.eventually(func() error {
		_, err := d.query("SELECT 1")
		return err
	})
	if err != nil {
		return fmt.Errorf("%w\n%s", err, holder.Log())
	}
	d.printCommand("primary", "db2", "--disk", fmt.Sprint(diskMB, "MB"), "--advertise", spare.Address, "&")
	return spare.Start()
}

func (d *demo) addAgent(name string) error {
	port, err := pgtest.HoldPort("127.0.0.1")
	if err != nil {
		return err
	}
	defer port.Release()
	c, err := primarytest.New(primarytest.Config{
		Binary: d.binary, Dir: filepath.Join(d.dir, name), Address: fmt.Sprint("127.0.0.1:", port.Number),
		Args: []string{"--server", d.cluster.Addresses(), "--disk", fmt.Sprint(diskMB, "MB"), "--pg-bin", d.pgBin},
	})
	if err != nil {
		return err
	}
	d.agents = append(d.agents, c)
	d.cleanup = append(d.cleanup, c.KillMachine)
	return nil
}

// attachPlainServer stands in for startAgents.
func (d *demo) attachPlainServer() error {
	fmt.Println("  The nodes follow a server on an ordinary disk instead.")
	server, err := pgtest.Start(d.ctx, pgtest.Config{Major: major})
	if err != nil {
		return err
	}
	d.cleanup = append(d.cleanup, server.Close)
	d.url = server.URI("postgres")
	_, err = d.everpage(0, "attach", d.url, "--wait")
	return err
}

// node returns the node with a name.
func (d *demo) node(name string) (*nodetest.Node, error) {
	i := slices.IndexFunc(d.cluster.Nodes, func(n *nodetest.Node) bool { return filepath.Base(n.Data()) == name })
	if i < 0 {
		return nil, fmt.Errorf("there is no node %q", name)
	}
	return d.cluster.Nodes[i], nil
}
