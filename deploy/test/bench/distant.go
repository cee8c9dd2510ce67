package main

import (
	"context"
	"errors"
	"fmt"
	"os"
	"os/exec"
	"strconv"
	"sync"
	"syscall"
	"time"

	"golang.org/x/sys/unix"

	"everpage/deploy/test/pgtest"
)

// This file simulates a second machine: a network namespace whose packets this program delays between two TUN devices. Not
// every kernel has netem.

// The two ends of the link, in the range that RFC 2544 reserves for benchmarks.
const (
	nearHost    = "198.18.0.1"
	distantHost = "198.18.0.2"
)

// distantMachine is a network namespace at distantHost. It vanishes with this process.
type distantMachine struct {
	holder     *exec.Cmd // keeps the namespace
	devices    [2]*os.File
	forwarding sync.WaitGroup
}

func startDistantMachine(ctx context.Context, roundTrip time.Duration) (_ *distantMachine, err error) {
	m := &distantMachine{holder: exec.Command("sleep", "infinity")}
	m.holder.SysProcAttr = &syscall.SysProcAttr{Cloneflags: syscall.CLONE_NEWNET}
	if err := pgtest.StartChild(m.holder, syscall.SIGKILL, func() { _ = m.holder.Wait() }); err != nil { // close kills it
		return nil, fmt.Errorf("create a network namespace: %w", err)
	}
	defer func() {
		if err != nil {
			err = errors.Join(err, m.close())
		}
	}()
	names := [2]string{"everpage-near", "everpage-far"}
	for i, name := range names {
		if m.devices[i], err = openTUN(name); err != nil {
			return nil, fmt.Errorf("create the device %s: %w", name, err)
		}
	}
	for _, line := range [][]string{
		{"ip", "address", "add", nearHost, "peer", distantHost, "dev", names[0]},
		{"ip", "link", "set", names[0], "up", "mtu", "9000"},
		{"ip", "link", "set", names[1], "netns", strconv.Itoa(m.holder.Process.Pid)},
		append(m.wrapper(), "ip", "address", "add", distantHost, "peer", nearHost, "dev", names[1]),
		append(m.wrapper(), "ip", "link", "set", names[1], "up", "mtu", "9000"),
		append(m.wrapper(), "ip", "link", "set", "lo", "up"),
	} {
		if out, err := exec.CommandContext(ctx, line[0], line[1:]...).CombinedOutput(); err != nil {
			return nil, fmt.Errorf("%v: %w: %s", line, err, out)
		}
	}
	m.forward(m.devices[0], m.devices[1], roundTrip/2)
	m.forward(m.devices[1], m.devices[0], roundTrip/2)
	return m, nil
}

// wrapper returns the prefix of a command that runs on the machine.
func (m *distantMachine) wrapper() []string {
	return []string{"nsenter", "--net", "--target", strconv.Itoa(m.holder.Process.Pid)}
}

func openTUN(name string) (*os.File, error) {
	request, err := unix.NewIfreq(name)
	if err != nil {
		return nil, err
	}
	request.SetUint16(unix.IFF_TUN | unix.IFF_NO_PI)
	fd, err := unix.Open("/dev/net/tun", unix.O_RDWR|unix.O_NONBLOCK|unix.O_CLOEXEC, 0)
	if err != nil {
		return nil, err
	}
	if err := unix.IoctlIfreq(fd, unix.TUNSETIFF, request); err != nil {
		return nil, errors.Join(err, unix.Close(fd))
	}
	return os.NewFile(uintptr(fd), name), nil
}

// forward passes on packets in order, each after a delay, until the devices are closed.
func (m *distantMachine) forward(from, to *os.File, delay time.Duration) {
	type packet struct {
		due   time.Time
		bytes []byte
	}
	underWay := make(chan packet, 4096)
	m.forwarding.Go(func() {
		defer close(underWay)
		buffer := make([]byte, 1<<16)
		for {
			n, err := from.Read(buffer)
			if err != nil {
				return
			}
			underWay <- packet{time.Now().Add(delay), append([]byte(nil), buffer[:n]...)}
		}
	})
	m.forwarding.Go(func() {
		for p := range underWay {
			for time.Now().Before(p.due) { // the runtime's timers round up to a millisecond
				_ = unix.Nanosleep(new(unix.NsecToTimespec(int64(time.Until(p.due)))), nil)
			}
			_, _ = to.Write(p.bytes) // a network may lose packets
		}
	})
}

func (m *distantMachine) close() error {
	err := m.holder.Process.Kill()
	for _, device := range m.devices {
		if device != nil {
			err = errors.Join(err, device.Close())
		}
	}
	m.forwarding.Wait()
	return err
}
