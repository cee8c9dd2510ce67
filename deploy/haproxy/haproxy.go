// Package haproxy gives the shipped configuration of HAProxy to the tests and benchmarks that run it.
package haproxy

import _ "embed"

// Config is haproxy.cfg.
//
//go:embed haproxy.cfg
var Config string
