// Package members tracks the liveness and addresses of a cluster's nodes with HashiCorp's memberlist. Gossip is
// encrypted if a key is configured.
package members

import (
	"bytes"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"log"
	"log/slog"
	"maps"
	"net"
	"slices"
	"strings"
	"sync"
	"time"

	"github.com/hashicorp/memberlist"

	"everpage/cluster/ratelog"
)

// Meta is the metadata that a node advertises.
type Meta struct {
	ID      string `json:"-"`
	Name    string `json:"n"`
	Cluster string `json:"c"` // id
	Page    string `json:"p"`
	Raft    string `json:"r"`
	Gossip  string `json:"g"` // if empty, receivers take memberlist's address of the node
	Zone    string `json:"z,omitempty"`
	Format  uint32 `json:"f"`
	Version string `json:"v,omitempty"`
}

// Options configures [Start].
type Options struct {
	Self   Meta
	Listen string // host:port; port 0 is any free one
	// Advertise is the host at which other nodes reach this one, if it differs from the listen host.
	Advertise string
	// Keys are 16, 24 or 32 bytes long. The first encrypts, all decrypt; without keys, gossip is unencrypted. SetKeys
	// changes them.
	Keys   [][]byte
	Logger *slog.Logger
	// Fast speeds up failure detection, for tests.
	Fast bool
	// Transport carries the gossip; nil means the operating system's UDP and TCP.
	Transport OpenTransport
}

// OpenTransport returns a gossip transport that listens at host:port. The caller shuts it down, possibly more than once.
type OpenTransport func(address string) (memberlist.Transport, error)

// Member is a node as gossip knows it.
type Member struct {
	Meta
	Alive bool
	Since time.Time // of the last change of Alive, as seen here
}

// gossip is what Members needs of a memberlist.Memberlist. With that one as its field, each package that uses Members would compile its generic code once more.
type gossip interface {
	Join(addresses []string) (int, error)
	LocalNode() *memberlist.Node
	Shutdown() error
}

// Members is this node's gossip instance.
type Members struct {
	opt  Options
	list gossip
	keys *memberlist.Keyring
	out  writer

	mu      sync.Mutex
	known   map[string]Member // by id, those that left too
	changed chan struct{}
}

// Start starts gossiping; Join finds the others.
func Start(o Options) (*Members, error) {
	m := &Members{opt: o, known: map[string]Member{}, changed: make(chan struct{})}
	// memberlist takes a host that is no IP address for every interface, and tells the others so.
	addr, err := net.ResolveTCPAddr("tcp", o.Listen)
	if err != nil {
		return nil, fmt.Errorf("gossip address %q: %w", o.Listen, err)
	}
	if err := fits(o.Self); err != nil {
		return nil, err
	}
	cfg := memberlist.DefaultLANConfig()
	if o.Fast {
		cfg = memberlist.DefaultLocalConfig()
		cfg.ProbeInterval, cfg.ProbeTimeout, cfg.SuspicionMult = 100*time.Millisecond, 50*time.Millisecond, 1
	}
	cfg.Name = o.Self.ID
	cfg.BindAddr, cfg.AdvertiseAddr = "0.0.0.0", ""
	if addr.IP != nil {
		cfg.BindAddr = addr.IP.String()
	}
	cfg.BindPort, cfg.AdvertisePort = addr.Port, addr.Port
	if o.Advertise != "" {
		ip, err := net.ResolveIPAddr("ip", o.Advertise)
		if err != nil {
			return nil, fmt.Errorf("advertised address %q: %w", o.Advertise, err)
		}
		cfg.AdvertiseAddr = ip.String()
	}
	if m.keys, err = memberlist.NewKeyring(nil, nil); err != nil {
		return nil, err
	}
	if err := m.SetKeys(o.Keys); err != nil {
		return nil, err
	}
	cfg.Keyring = m.keys
	cfg.DeadNodeReclaimTime = time.Millisecond // a node that comes back may have moved
	cfg.Delegate, cfg.Events, cfg.Alive = delegate{m}, events{m}, alive{m}
	m.out.log = ratelog.New(o.Logger.With("part", "gossip")) // anybody can send packets
	cfg.Logger = log.New(&m.out, "", 0)
	cfg.LogOutput = nil
	cfg.PushPullInterval = 10 * time.Second
	if m.list, err = o.create(cfg); err != nil {
		return nil, fmt.Errorf("gossip on %s: %w", o.Listen, err)
	}
	return m, nil
}

// create starts memberlist on the configured transport.
func (o Options) create(cfg *memberlist.Config) (gossip, error) {
	if o.Transport == nil {
		return memberlist.Create(cfg)
	}
	transport, err := o.Transport(o.Listen)
	if err != nil {
		return nil, err
	}
	cfg.Transport = transport
	list, err := memberlist.Create(cfg)
	if err != nil {
		return nil, errors.Join(err, transport.Shutdown())
	}
	return list, nil
}

// SetKeys replaces the keys. The first encrypts, and all decrypt. Once keys are set, unencrypted messages are ignored.
func (m *Members) SetKeys(keys [][]byte) error {
	for i, k := range keys {
		if err := m.keys.AddKey(k); err != nil {
			return fmt.Errorf("gossip key: %w", err)
		}
		if i == 0 {
			if err := m.keys.UseKey(k); err != nil {
				return fmt.Errorf("gossip key: %w", err)
			}
		}
	}
	for _, old := range slices.Clone(m.keys.GetKeys()) {
		if !slices.ContainsFunc(keys, func(k []byte) bool { return bytes.Equal(k, old) }) && len(keys) > 0 {
			if err := m.keys.RemoveKey(old); err != nil {
				return fmt.Errorf("gossip key: %w", err)
			}
		}
	}
	return nil
}

// longestAddress is the longest that a node's gossip address can be.
const longestAddress = "[ffff:ffff:ffff:ffff:ffff:ffff:255.255.255.255]:65535"

// fits refuses what is too long for gossip to carry: a node that tells nothing of itself is none to the others.
func fits(self Meta) error {
	self.Gossip = longestAddress
	b, err := json.Marshal(self)
	if err != nil {
		return err
	}
	if over := len(b) - memberlist.MetaMaxSize; over > 0 {
		return fmt.Errorf("this node's gossip metadata is %d bytes too long: shorten its zone (%d bytes) or its addresses (%s, %s)",
			over, len(self.Zone), self.Page, self.Raft)
	}
	return nil
}

// Address returns this node's gossip address.
func (m *Members) Address() string { return m.list.LocalNode().Address() }

// Join contacts other nodes, and succeeds if any responds. It is idempotent. The library would wait for one silent node
// after another, which cannot be canceled, and so would hold up this node's start and stop.
func (m *Members) Join(addresses []string) error {
	addresses = slices.DeleteFunc(slices.Clone(addresses), func(a string) bool { return a == "" || a == m.Address() })
	if len(addresses) == 0 {
		return nil
	}
	errs := make([]error, len(addresses))
	var joining sync.WaitGroup
	for i, address := range addresses {
		joining.Go(func() { _, errs[i] = m.list.Join([]string{address}) })
	}
	joining.Wait()
	if slices.Contains(errs, nil) {
		return nil
	}
	return errors.Join(errs...)
}

// List returns every node that was seen since the start, in the order of their ids.
func (m *Members) List() []Member {
	m.mu.Lock()
	defer m.mu.Unlock()
	return slices.SortedFunc(maps.Values(m.known), func(a, b Member) int { return strings.Compare(a.ID, b.ID) })
}

// Get finds a node by id.
func (m *Members) Get(id string) (Member, bool) {
	m.mu.Lock()
	defer m.mu.Unlock()
	k, ok := m.known[id]
	return k, ok
}

// Changed returns a channel that is closed at the next change of any node.
func (m *Members) Changed() <-chan struct{} {
	m.mu.Lock()
	defer m.mu.Unlock()
	return m.changed
}

// Close stops gossiping without notifying the others, which detect it as a failure.
func (m *Members) Close() error {
	err := m.list.Shutdown()
	m.out.close()
	return err
}

func (m *Members) seen(n *memberlist.Node, isAlive bool) {
	meta, err := decode(n)
	if err != nil {
		return
	}
	m.mu.Lock()
	defer m.mu.Unlock()
	old, known := m.known[meta.ID]
	since := old.Since
	if !known || old.Alive != isAlive {
		since = time.Now()
	}
	m.known[meta.ID] = Member{Meta: meta, Alive: isAlive, Since: since}
	close(m.changed)
	m.changed = make(chan struct{})
}

func decode(n *memberlist.Node) (Meta, error) {
	meta := Meta{ID: n.Name}
	if err := json.Unmarshal(n.Meta, &meta); err != nil {
		return meta, fmt.Errorf("invalid gossip metadata from node %s: %w", n.Name, err)
	}
	if meta.Gossip == "" {
		meta.Gossip = n.Address()
	}
	return meta, nil
}

type delegate struct{ m *Members }

func (d delegate) NodeMeta(limit int) []byte {
	b, err := json.Marshal(d.m.opt.Self)
	if err != nil || len(b) > limit {
		d.m.opt.Logger.Error("this node's gossip metadata is too long", "bytes", len(b), "limit", limit)
		return nil
	}
	return b
}
func (delegate) NotifyMsg([]byte)                {}
func (delegate) GetBroadcasts(int, int) [][]byte { return nil }
func (delegate) LocalState(bool) []byte          { return nil }
func (delegate) MergeRemoteState([]byte, bool)   {}

type events struct{ m *Members }

func (e events) NotifyJoin(n *memberlist.Node)   { e.m.seen(n, true) }
func (e events) NotifyLeave(n *memberlist.Node)  { e.m.seen(n, false) }
func (e events) NotifyUpdate(n *memberlist.Node) { e.m.seen(n, true) }

type alive struct{ m *Members }

// NotifyAlive keeps nodes of other clusters out.
func (a alive) NotifyAlive(n *memberlist.Node) error {
	meta, err := decode(n)
	if err != nil {
		return err
	}
	if own := a.m.opt.Self.Cluster; meta.Cluster != own {
		return fmt.Errorf("node %s at %s belongs to another cluster (%s, not %s)", meta.Name, meta.Gossip, meta.Cluster, own)
	}
	return nil
}

// writer passes memberlist's log lines on to slog, until it is closed: memberlist's own goroutines go on for a moment after it was shut down.
type writer struct {
	log *slog.Logger

	mu     sync.RWMutex
	closed bool
}

func (w *writer) close() {
	w.mu.Lock()
	defer w.mu.Unlock()
	w.closed = true
}

func (w *writer) Write(p []byte) (int, error) {
	w.mu.RLock()
	defer w.mu.RUnlock()
	if w.closed {
		return len(p), nil
	}
	text := strings.TrimSpace(string(p))
	level := slog.LevelDebug
	for prefix, l := range map[string]slog.Level{"[ERR]": slog.LevelWarn, "[WARN]": slog.LevelInfo} {
		if strings.HasPrefix(text, prefix) {
			level, text = l, strings.TrimSpace(text[len(prefix):])
		}
	}
	w.log.Log(context.Background(), level, strings.TrimPrefix(strings.TrimPrefix(text, "[INFO] "), "[DEBUG] "))
	return len(p), nil
}
