package sim

// This file has the machines on which "everpage primary" runs. The command is the real one, over simulated directories.

import (
	"context"
	"errors"
	"fmt"
	"net"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"everpage/cluster/link"
	"everpage/cmd/compute/primary"
	"everpage/cmd/compute/takeover"
	"everpage/deploy/test/sim/simnet"
	"everpage/pageapi"
	"everpage/wal/pg"
)

// agentHost is the machine of one agent. Only the script's goroutine starts and stops its process.
type agentHost struct {
	managed  *managed
	name     string
	ip       string
	process  *agentProcess // nil until it is first started
	startDue bool          // once the process has shut down

	slowBy atomic.Int64 // the percentage by which its clock takes longer

	disk               hang
	diskKeepsProcesses atomic.Bool // from exiting, while it hangs
	steps              [stepCount]hang
	delays             [stepCount]atomic.Int64 // a time.Duration for each step

	mu          sync.Mutex
	directories []*directory
}

// directory is the data directory of an unattended take-over.
type directory struct {
	*takeOver
	host   *agentHost
	forced bool   // the script has accepted the loss of commits
	secret string // the ID of its mount

	isGone  bool                   // recovered nodes cannot count on it; only the script's goroutine uses that
	cluster atomic.Pointer[string] // the ID of the last one that has followed it, or nil

	shutdown atomic.Uint64 // the checkpoint with which its server has ended, or 0
	sealed   atomic.Uint64 // the same, once it is durable
	answers  atomic.Bool   // its server admits clients
	mayLag   atomic.Bool   // its machine has frozen or drifted since the server started, so that may answer for too long
}

// agentProcess is one run of the command. It implements primary.Machine.
type agentProcess struct {
	*agentHost
	network *simnet.Host
	servers []string            // the addresses of the nodes
	nodes   map[string]*machine // by those
	cancel  context.CancelFunc
	done    chan struct{}
	life    context.Context // ends when it is killed
	endLife context.CancelFunc

	terminated bool   // by the script
	unmount    func() // ends the last mount; only the agent's goroutine uses it

	state  sync.Mutex // guards the following
	killed bool
	thawed chan struct{} // nil unless the machine is frozen
	server *agentServer  // the last one
}

var errKilled = errors.New("the agent was killed")

func (h *agentHost) isRunning() bool {
	if h.process == nil || h.process.isKilled() {
		return false
	}
	select {
	case <-h.process.done:
		return false
	default:
		return true
	}
}

// start is deferred while the last process is shutting down.
func (h *agentHost) start() {
	h.startDue = h.isRunning() && h.process.terminated
	if h.isRunning() {
		return
	}
	s := h.managed.source
	ctx, cancel := context.WithCancel(s.w.ctx)
	p := &agentProcess{agentHost: h, network: s.w.network.Host(h.ip), cancel: cancel, done: make(chan struct{})}
	h.process = p
	p.life, p.endLife = context.WithCancel(s.w.ctx)
	p.unmount = func() {}
	p.servers = addresses(s.w.machines)
	p.nodes = map[string]*machine{}
	for _, m := range s.w.machines {
		p.nodes[m.address()] = m
	}
	options := primary.Options{
		Name: h.name, Address: h.ip + serverPort, Period: primary.DefaultPeriod, Machine: p, Log: s.w.log.With("at", h.name),
		Connect:  p.connect,
		Monitor:  new(primary.Monitor),
		Announce: func(primary.Announcement) {},
	}
	h.managed.processes.Go(func() {
		defer close(p.done)
		defer func() { p.unmount() }()
		err := primary.Run(ctx, options)
		options.Log.Info("SIM agent exited", "error", err) // heal starts it again, as a service manager would
	})
}

func (p *agentProcess) connect() (*pageapi.Client, error) {
	s := p.managed.source
	dialer := &link.Dialer{Network: p.network, Plain: func(string) bool { return s.w.isInsecure }, Own: s.w.agentCertificate.Load}
	client, err := pageapi.NewClientWith(p.servers, dialer)
	if err == nil {
		client.UseSource(s.name)
	}
	return client, err
}

// terminate is SIGTERM. It does not wait.
func (h *agentHost) terminate() {
	if h.isRunning() {
		h.process.terminated = true
		h.process.cancel()
	}
}

// terminateServer is terminate, but only while a server runs.
func (h *agentHost) terminateServer() {
	if h.runningServer() != nil {
		h.terminate()
	}
}

// crash cuts the power. The process cannot be killed, so it loses its network and its machine, and ends unseen.
func (h *agentHost) crash() {
	h.startDue = false
	if !h.isRunning() {
		return
	}
	p := h.process
	p.network.PowerOff()
	p.state.Lock()
	p.killed = true
	p.state.Unlock()
	p.endLife()
	h.crashServer()
	h.thaw()
	p.cancel()
}

func (h *agentHost) kill() {
	h.crash()
	h.managed.source.w.network.Host(h.ip) // the machine is up at once
}

func (h *agentHost) loseDisk() {
	h.crash()
	h.mu.Lock()
	for _, d := range h.directories {
		d.isGone = true
	}
	h.directories = nil
	h.mu.Unlock()
	h.managed.excuseUndeliverable()
}

func (h *agentHost) crashServer() {
	if server := h.lastServer(); server != nil {
		server.exit()
	}
}

func (h *agentHost) lastServer() *agentServer {
	if h.process == nil {
		return nil
	}
	return h.process.currentServer()
}

func (p *agentProcess) currentServer() *agentServer {
	p.state.Lock()
	defer p.state.Unlock()
	return p.server
}

// runningServer returns nil if the last server has ended.
func (h *agentHost) runningServer() *agentServer {
	server := h.lastServer()
	if server == nil || server.hasEnded() {
		return nil
	}
	return server
}

// freeze suspends the machine. Its goroutines go on, but nothing that they do takes effect until it thaws.
func (h *agentHost) freeze() {
	if !h.isRunning() {
		return
	}
	p := h.process
	p.state.Lock()
	if p.thawed == nil {
		p.thawed = make(chan struct{})
	}
	p.state.Unlock()
	p.network.Suspend(true)
	if server := h.lastServer(); server != nil {
		server.directory.mayLag.Store(true)
		server.apply()
	}
}

func (h *agentHost) thaw() {
	if h.process == nil {
		return
	}
	p := h.process
	p.state.Lock()
	thawed := p.thawed
	p.thawed = nil
	p.state.Unlock()
	if thawed == nil {
		return
	}
	p.network.Suspend(false)
	if server := h.lastServer(); server != nil { // it runs before the command can pause it
		server.apply()
		_, _ = server.directory.successor.Commit() // it may be paused or stopped
	}
	close(thawed)
}

func (p *agentProcess) isKilled() bool {
	p.state.Lock()
	defer p.state.Unlock()
	return p.killed
}

func (p *agentProcess) isFrozen() bool {
	p.state.Lock()
	defer p.state.Unlock()
	return p.thawed != nil
}

// proceed waits while the machine is frozen, and fails if the process is gone.
func (p *agentProcess) proceed() error {
	p.state.Lock()
	thawed := p.thawed
	p.state.Unlock()
	if thawed != nil {
		<-thawed
	}
	if p.isKilled() {
		return errKilled
	}
	return nil
}

// Directories implements primary.Machine.
func (p *agentProcess) Directories() (list []primary.Directory, _ error) {
	if err := p.disk.wait(p.life); err != nil {
		return nil, err
	}
	p.mu.Lock()
	defer p.mu.Unlock()
	for _, d := range p.directories {
		listed := primary.Directory{ID: d.id, Shutdown: pg.LSN(d.sealed.Load())}
		if cluster := d.cluster.Load(); cluster != nil {
			listed.Cluster, listed.Timeline, listed.Fork = *cluster, d.timeline, d.restore.Fork()
		}
		list = append(list, listed)
	}
	return list, nil
}

func (h *agentHost) directory(id string) *directory {
	h.mu.Lock()
	defer h.mu.Unlock()
	if i := slices.IndexFunc(h.directories, func(d *directory) bool { return d.id == id }); i >= 0 {
		return h.directories[i]
	}
	return nil
}

// HasHeldDatabase implements primary.Machine.
func (p *agentProcess) HasHeldDatabase() bool { return true }

// Check implements primary.Machine.
func (p *agentProcess) Check(context.Context, *pageapi.Client) error { return p.begin(stepCheck) }

// Seed implements primary.Machine. No agent has the option that needs it.
func (p *agentProcess) Seed(context.Context, string) (primary.Seed, error) {
	return nil, errors.ErrUnsupported
}

// Deliver implements primary.Machine. A simulated server has no files to pass on.
func (p *agentProcess) Deliver(_ context.Context, id string) (pg.LSN, error) {
	d := p.directory(id)
	if err := p.begin(stepDeliver); err != nil || d == nil {
		return 0, err
	}
	return pg.LSN(d.shutdown.Load()), nil
}

// Retire implements primary.Machine.
func (p *agentProcess) Retire(_ context.Context, id string) error {
	p.unmount()
	time.Sleep(time.Second) // for the disk
	d := p.directory(id)
	if err := p.begin(stepRetire); err != nil || d == nil {
		return err
	}
	d.sealed.Store(d.shutdown.Load())
	return nil
}

// Reach implements primary.Machine.
func (p *agentProcess) Reach(ctx context.Context, pages *pageapi.Client, at pageapi.Position) (pageapi.Position, error) {
	p.managed.checkMayFence(p.agentHost)
	ctx, cancel := context.WithTimeout(ctx, commandTimeout)
	defer cancel()
	_, err := pages.Snapshot(ctx, at)
	return at, err
}

// Write implements primary.Machine.
func (p *agentProcess) Write(ctx context.Context, command *takeover.TakeOver, mountID string, at pageapi.Position) error {
	m := p.managed
	t := &takeOver{source: m.source, id: command.ID, ip: p.ip, fence: command.Fence}
	if command.HasTarget {
		t.target = &at
	}
	ctx, cancel := context.WithTimeout(ctx, commandTimeout)
	defer cancel()
	if err := t.writeDirectory(ctx, command.Admin); err != nil {
		return err
	}
	if err := p.begin(stepWrite); err != nil {
		return err
	}
	d := &directory{takeOver: t, host: p.agentHost, forced: m.isForced(command.Order), secret: mountID}
	t.successor = t.newSuccessor(newAddress)
	t.successor.Mount(p.checkClient)
	m.source.servers.add(t.successor)
	m.add(d)
	p.mu.Lock()
	defer p.mu.Unlock()
	p.directories = append(p.directories, d)
	return nil
}

// checkClient requires that only its own machine connects to a server. It may run in any goroutine.
func (h *agentHost) checkClient(client net.Addr) {
	if !strings.HasPrefix(client.String(), h.ip+":") {
		h.managed.source.w.failf("%s has connected to the server of %s", client, h.name)
	}
}

// Start implements primary.Machine.
func (p *agentProcess) Start(_ context.Context, id string) (primary.Server, error) {
	if err := p.begin(stepStart); err != nil {
		return nil, err
	}
	d, err := p.open(id)
	if err != nil {
		return nil, err
	}
	mount, err := p.mount(d)
	if err != nil {
		return nil, err
	}
	p.state.Lock()
	defer p.state.Unlock()
	if p.killed {
		return nil, errKilled
	}
	d.successor.Pause() // until its first flush has ended
	if err := d.successor.Restart(p.network); err != nil {
		return nil, err
	}
	d.shutdown.Store(0)
	d.sealed.Store(0)
	d.mayLag.Store(false)
	ctx, cancel := context.WithCancel(d.source.w.ctx)
	server := &agentServer{process: p, directory: d, mount: mount, running: ctx, interrupt: cancel}
	server.started = make(chan struct{})
	server.exited = make(chan struct{})
	p.server = server
	p.managed.processes.Go(func() { server.run(ctx) })
	return server, nil
}

// open returns a directory that must exist, once the machine is not frozen and its disk answers.
func (p *agentProcess) open(id string) (*directory, error) {
	if err := p.useDisk(); err != nil {
		return nil, err
	}
	d := p.directory(id)
	if d == nil {
		return nil, fmt.Errorf("directory %s does not exist", id)
	}
	return d, nil
}

// mount sends the WAL of a directory until p.unmount is called.
func (p *agentProcess) mount(d *directory) (*agentMount, error) {
	client, err := p.connect()
	if err != nil {
		return nil, err
	}
	mount := p.newMount(d, client)
	ctx, cancel := context.WithCancel(d.source.w.ctx)
	mount.stopSending = cancel
	var sending sync.WaitGroup
	sending.Go(func() {
		defer client.Close()
		_ = mount.sender.Run(ctx) // the next flush fails with it
	})
	p.unmount = func() {
		cancel()
		sending.Wait()
	}
	return mount, nil
}

// DeliverWAL implements primary.Machine.
func (p *agentProcess) DeliverWAL(ctx context.Context, pages *pageapi.Client, id string) error {
	d, err := p.open(id)
	if err != nil {
		return err
	}
	return p.newMount(d, pages).deliver(ctx)
}

// Remove implements primary.Machine.
func (p *agentProcess) Remove(_ context.Context, id string) error {
	if err := p.begin(stepRemove); err != nil {
		return err
	}
	if d := p.directory(id); d != nil {
		p.managed.checkRemoval(d)
	}
	p.mu.Lock()
	defer p.mu.Unlock()
	p.directories = slices.DeleteFunc(p.directories, func(d *directory) bool { return d.id == id })
	return nil
}

// lateness returns how much later than it should a slow clock pauses the server.
func (h *agentHost) lateness() time.Duration {
	return primary.DefaultPeriod * time.Duration(h.slowBy.Load()) / 100
}
