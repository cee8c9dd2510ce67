package main

// This file reads a node's metrics, which show whether a measurement exercised what it claims to.

import (
	"context"
	"fmt"
	"strconv"
	"strings"
)

const (
	flushesMetric     = "everpage_flushes_total"
	memoryReadsMetric = `everpage_page_read_seconds_count{source="memory"}`
	diskReadsMetric   = `everpage_page_read_seconds_count{source="disk"}`
)

// increase returns by how much some counters of the node grow during fn.
func (n *served) increase(ctx context.Context, fn func(context.Context) error, names ...string) (map[string]float64, error) {
	before, err := n.counters(ctx, names)
	if err != nil {
		return nil, err
	}
	if err := fn(ctx); err != nil {
		return nil, err
	}
	after, err := n.counters(ctx, names)
	if err != nil {
		return nil, err
	}
	for name := range after {
		after[name] -= before[name]
	}
	return after, nil
}

// counters returns, for each name, the value of the first series that begins with it.
func (n *served) counters(ctx context.Context, names []string) (map[string]float64, error) {
	body, err := n.get(ctx, "/metrics")
	if err != nil {
		return nil, err
	}
	values := map[string]float64{}
	for _, name := range names {
		_, rest, found := strings.Cut(string(body), "\n"+name)
		if !found {
			return nil, fmt.Errorf("the node has no metric %s", name)
		}
		line, _, _ := strings.Cut(rest, "\n")
		if values[name], err = strconv.ParseFloat(line[strings.LastIndexByte(line, ' ')+1:], 64); err != nil {
			return nil, err
		}
	}
	return values, nil
}
