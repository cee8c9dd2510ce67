package main

// This file starts a cluster under test, and reads what its nodes consume.

import (
	"context"
	"fmt"
	"path/filepath"
	"sync"
	"time"

	"golang.org/x/sys/unix"

	"everpage/deploy/test/nodetest"
)

// servedCluster is a cluster under test. Its nodes are named node01, node02 and so on.
type servedCluster struct {
	nodetest.Cluster
	nodes []*served // in the order of Nodes
}

// serveCluster starts nodes and their object store below dir. Their settings are the defaults, except for args, which
// every node gets.
func (b *bench) serveCluster(ctx context.Context, dir string, nodes int, args ...string) (*servedCluster, error) {
	return b.serveClusterOf(ctx, nodetest.Config{Binary: b.everpage, Args: args}, dir, nodes)
}

// serveClusterOf is serveCluster with a configuration for all nodes.
func (b *bench) serveClusterOf(ctx context.Context, all nodetest.Config, dir string, nodes int) (*servedCluster, error) {
	c := &servedCluster{}
	for i := range nodes {
		name := nodeName(i)
		own := []string{"--node", name, "--store", "file://" + objectsIn(dir)}
		if i > 0 {
			own = append(own, "--join", c.nodes[0].Address())
		}
		config := all
		config.Args = append(own, all.Args...)
		n, err := b.serveWith(ctx, config, filepath.Join(dir, name))
		if err != nil {
			c.kill()
			return nil, fmt.Errorf("%s: %w", name, err)
		}
		c.nodes = append(c.nodes, n)
		c.Nodes = append(c.Nodes, n.Node)
	}
	return c, nil
}

// objectsIn returns the object store of the cluster below dir.
func objectsIn(dir string) string { return filepath.Join(dir, "objects") }

func nodeName(index int) string { return fmt.Sprintf("node%02d", index+1) }

func (c *servedCluster) kill() {
	for _, n := range c.nodes {
		n.Kill9()
	}
}

// cpuSeconds returns the CPU time that each node has used.
func (c *servedCluster) cpuSeconds() ([]float64, error) {
	var all series
	for _, n := range c.nodes {
		if err := all.add(processCPU(n.Pid())); err != nil {
			return nil, err
		}
	}
	return all, nil
}

// processCPU returns the CPU seconds of all threads of a process, without its children. It reads the scheduler's clock.
func processCPU(pid int) (float64, error) {
	const schedulerClock = 2
	clock := int32(^pid<<3 | schedulerClock) // what clock_getcpuclockid(3) returns on Linux
	var used unix.Timespec
	if err := unix.ClockGettime(clock, &used); err != nil {
		return 0, fmt.Errorf("read the CPU clock of process %d: %w", pid, err)
	}
	return time.Duration(used.Nano()).Seconds(), nil
}

// peakMiB returns the largest resident set that any node has had.
func (c *servedCluster) peakMiB() (peak float64, _ error) {
	for _, n := range c.nodes {
		kib, err := procValue(fmt.Sprintf("/proc/%d/status", n.Pid()), "VmHWM:")
		if err != nil {
			return 0, err
		}
		peak = max(peak, n.peak, kib/1024)
	}
	return peak, nil
}

// profile writes CPU profiles of all nodes until stop is called, if they are wanted. The node's name follows the step's.
func (c *servedCluster) profile(ctx context.Context, step string) (stop func()) {
	var stops []func()
	for i, n := range c.nodes {
		stops = append(stops, n.profile(ctx, step+"-"+nodeName(i)))
	}
	return together(stops)
}

// together returns a function that calls all of stops at the same time, and waits for them.
func together(stops []func()) func() {
	return func() {
		var stopping sync.WaitGroup
		for _, stop := range stops {
			stopping.Go(stop)
		}
		stopping.Wait()
	}
}
