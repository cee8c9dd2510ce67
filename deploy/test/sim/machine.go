package sim

import (
	"context"
	"errors"
	"os"
	"slices"
	"strings"
	"sync/atomic"
	"time"

	"everpage/cluster"
	"everpage/cmd/node"
	"everpage/wal/retry"
)

const (
	stopLimit    = 90 * time.Second // after which systemd would kill a node
	restartDelay = 5 * time.Second
)

type machineState int

const (
	vacant   machineState = iota // it has no node
	running                      // or starting
	stopped                      // with its disk intact
	lost                         // its disk is gone, but the cluster may still list it
	outdated                     // it has refused to run, because its disk was set back
)

// machine is the place of one node. Its name and address stay when the node is replaced.
type machine struct {
	w      *world
	name   string
	ip     string
	zone   string
	bucket *bucket
	wrong  *wrongStore // that it has in place of bucket; nil if it has that

	state    machineState // read it with current
	data     string
	snapshot string   // of data; empty if there is none
	process  *process // nil unless running

	isDamaged bool // the script has damaged the spool on this disk

	removable atomic.Bool  // the operator has tried to remove the node
	losses    atomic.Int64 // how often it has lost what it had acknowledged
}

// process is a node under a service manager, which starts it again if it fails before it is up.
type process struct {
	cancel context.CancelFunc
	up     atomic.Bool
	killed atomic.Bool
	done   chan struct{}
	leaves machineState // valid once done is closed
}

func (m *machine) address() string { return m.ip + ":41001" }

func addresses(machines []*machine) []string {
	var list []string
	for _, m := range machines {
		list = append(list, m.address())
	}
	return list
}

// current returns the state, after noticing whether the process has exited.
func (m *machine) current() machineState {
	if m.state != running {
		return m.state
	}
	select {
	case <-m.process.done:
		m.state = m.process.leaves
		m.process = nil
	default:
	}
	if m.state == vacant {
		m.erase()
	}
	return m.state
}

func (w *world) machinesIn(states ...machineState) []*machine {
	return slices.DeleteFunc(slices.Clone(w.machines), func(m *machine) bool { return !slices.Contains(states, m.current()) })
}

// configure adds the name, the disk and the network of the machine.
func (m *machine) configure(cfg node.Config) node.Config {
	host := m.w.network.Host(m.ip)
	cfg.Node, cfg.Zone, cfg.Data = m.name, m.zone, m.data
	cfg.Listen, cfg.Raft, cfg.Gossip, cfg.HTTP = m.address(), m.ip+":41002", m.ip+":41003", m.ip+":41004"
	cfg.Logger = m.w.log.With("at", m.name)
	cfg.Network, cfg.GossipTransport = host, host.GossipTransport
	return cfg
}

// launch starts a process, and does not wait for it.
func (m *machine) launch(cfg node.Config) {
	if m.data == "" {
		m.data = m.w.newDir(m.name)
	}
	ctx, cancel := context.WithCancel(m.w.ctx)
	p := &process{cancel: cancel, done: make(chan struct{})}
	cfg = m.configure(cfg)
	m.configureStore(&cfg, p)
	m.state, m.process = running, p
	go func() {
		defer close(p.done)
		p.leaves = m.supervise(ctx, p, cfg)
	}()
}

// supervise runs a node until it is stopped or has a good reason to exit, and returns the machine's next state.
func (m *machine) supervise(ctx context.Context, p *process, cfg node.Config) machineState {
	for {
		err := node.Run(ctx, cfg, func(ctx context.Context, _ node.Running) error {
			p.up.Store(true)
			<-ctx.Done()
			if node.Restarting(ctx) {
				p.up.Store(false)
			}
			return nil
		})
		cfg.Logger.Info("SIM node exited", "error", err)
		switch {
		case ctx.Err() != nil:
			return stopped
		case m.removable.Load() && (err == nil || strings.Contains(err.Error(), cluster.ErrRemoved.Error())):
			return vacant
		case m.w.isOutdated(err):
			return outdated
		case err != nil && strings.Contains(err.Error(), "the leader has forgotten changes"):
			return stopped // heal fails unless the script follows the remedy
		case p.up.Load():
			m.w.failf("%s has exited: %v", m.name, err)
		}
		if retry.Sleep(ctx, restartDelay) != nil {
			return stopped
		}
	}
}

func (m *machine) isUp() bool { return m.current() == running && m.process.up.Load() }

func (m *machine) awaitUp() {
	m.w.await("starting "+m.name, healLimit, func() error {
		if !m.isUp() {
			return errors.New("it is not up")
		}
		return nil
	})
}

func (m *machine) launchMember() {
	cfg := m.w.settings
	others := slices.DeleteFunc(m.w.machinesIn(running, stopped), func(other *machine) bool { return other == m })
	cfg.Join = addresses(others)
	m.launch(cfg)
}

func (m *machine) start() {
	if m.current() == stopped {
		m.launchMember()
	}
}

func (m *machine) join() {
	if m.current() == vacant && len(m.w.machinesIn(running, stopped)) > 0 {
		m.launchMember()
	}
}

// enlarge joins a node, and has heal replace it from then on.
func (m *machine) enlarge() {
	m.w.size = max(m.w.size, slices.Index(m.w.machines, m)+1)
	m.join()
}

func (m *machine) stop() {
	if m.current() == running {
		m.process.cancel()
		m.awaitExit(m.process)
	}
}

func (m *machine) awaitExit(p *process) {
	select {
	case <-p.done:
	case <-time.After(stopLimit):
		m.w.failf("%s has not stopped within %s", m.name, stopLimit)
	}
}

// crash continues with a copy of the disk. The process cannot be killed, so it is cut off from the network and the object
// store, and shuts down unseen on the original.
func (m *machine) crash() {
	if m.current() != running {
		return
	}
	p, original := m.process, m.data
	m.data = m.w.newDir(m.name)
	m.w.must(copyDisk(m.data, original))
	m.w.network.Host(m.ip).PowerOff()
	p.killed.Store(true)
	p.cancel()
	m.state, m.process = stopped, nil
	m.w.background.Go(func() {
		m.awaitExit(p)
		m.w.must(os.RemoveAll(original))
	})
}

func (m *machine) kill() {
	m.crash()
	m.w.network.Host(m.ip) // the machine is up at once
}

func (m *machine) loseDisk() {
	if m.current() != vacant {
		m.crash()
		m.erase()
		m.state = lost
		m.w.diskLost = true
	}
}

// erase deletes the disk of a machine without a process.
func (m *machine) erase() {
	m.w.must(os.RemoveAll(m.data))
	m.w.must(os.RemoveAll(m.snapshot))
	m.data, m.snapshot = "", ""
	m.wrong = nil
	m.isDamaged = false
	m.removable.Store(false)
	m.forgetCopies()
}

func (m *machine) forgetCopies() {
	m.losses.Add(1)
	for _, s := range m.w.sources {
		s.ledger.loseCopies(m.name)
		s.managed.allowRefusal() // a quorum may have a single node
	}
}

func (m *machine) takeSnapshot() {
	if state := m.current(); state == running || state == stopped {
		m.w.must(os.RemoveAll(m.snapshot))
		m.snapshot = m.w.newDir(m.name)
		m.w.must(copyDisk(m.snapshot, m.data))
	}
}

// restoreSnapshot leaves the machine stopped.
func (m *machine) restoreSnapshot() {
	m.kill()
	m.w.must(os.RemoveAll(m.data))
	m.data, m.snapshot = m.snapshot, ""
	m.forgetCopies()
}
