//go:build !linux

package stream

import "net"

// Only on Linux does the kernel collect a batch. Elsewhere each packet is read as it arrives.

func setLowWater(net.Conn, int) {}

func readBelowLowWater(net.Conn, []byte) int { return 0 }
