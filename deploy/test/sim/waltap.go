package sim

// This file listens to what the nodes tell a sender of WAL, so that the checks need not trust the sender.

import (
	"bytes"
	"context"
	"encoding/binary"
	"encoding/json"
	"io"
	"net"
	"slices"
	"sync"

	"everpage/deploy/test/sim/simpg"
	"everpage/pageapi"
	"everpage/pageapi/walproto"
	"everpage/wal/pg"
)

// walTap implements walsender.Nodes.
type walTap struct {
	*pageapi.Client
	directory *directory
	machines  map[string]*machine // by address

	mu      sync.Mutex
	quorums [][]string        // the IDs of the members of all that were announced
	acked   map[string]pg.LSN // by ID
	names   map[string]string // by ID
}

func newWALTap(client *pageapi.Client, d *directory, machines map[string]*machine) *walTap {
	return &walTap{Client: client, directory: d, machines: machines, acked: map[string]pg.LSN{}, names: map[string]string{}}
}

// Dial implements walsender.Nodes.
func (t *walTap) Dial(ctx context.Context, address string) (net.Conn, error) {
	conn, err := t.Client.Dial(ctx, address)
	if err != nil {
		return nil, err
	}
	m := t.machines[address]
	return &tappedConn{Conn: conn, tap: t, machine: m, losses: m.losses.Load()}, nil
}

// requireMajority returns the names of the nodes that have acknowledged an LSN. They must be a majority of some quorum.
func (t *walTap) requireMajority(lsn pg.LSN) (names []string) {
	t.mu.Lock()
	defer t.mu.Unlock()
	for id, acked := range t.acked {
		if acked >= lsn {
			names = append(names, t.names[id])
		}
	}
	slices.Sort(names)
	hasMajority := func(members []string) bool {
		lacking := slices.DeleteFunc(slices.Clone(members), func(id string) bool { return t.acked[id] >= lsn })
		return 2*len(lacking) < len(members)
	}
	if !slices.ContainsFunc(t.quorums, hasMajority) {
		d := t.directory
		d.source.w.failf("a flush up to %s on timeline %d has ended, although only %q have acknowledged it", lsn, d.timeline, names)
	}
	return names
}

// tappedConn lets the sender read a frame once the tap has seen it.
type tappedConn struct {
	net.Conn
	tap     *walTap
	machine *machine
	losses  int64 // machine.losses when it was opened

	unread   bytes.Buffer
	node     string // its ID
	reported pg.LSN // the ledger is not told of commits up to here
}

// Read implements net.Conn.
func (c *tappedConn) Read(p []byte) (int, error) {
	if c.unread.Len() == 0 {
		if err := c.receiveFrame(); err != nil {
			return 0, err
		}
	}
	return c.unread.Read(p)
}

func (c *tappedConn) receiveFrame() error {
	var header [1 + 8 + 4]byte // the kind, an LSN, and the length of the payload
	if _, err := io.ReadFull(c.Conn, header[:]); err != nil {
		return err
	}
	payload := make([]byte, binary.BigEndian.Uint32(header[9:]))
	if _, err := io.ReadFull(c.Conn, payload); err != nil {
		return err
	}
	switch walproto.Kind(header[0]) {
	case walproto.KindAck:
		c.noteAck(pg.LSN(binary.BigEndian.Uint64(header[1:])))
	case walproto.KindMessage:
		var message walproto.Message
		c.machine.w.must(json.Unmarshal(payload, &message))
		if message.Standing != nil {
			c.noteStanding(message.Standing)
		}
	}
	c.unread.Write(header[:])
	c.unread.Write(payload)
	return nil
}

func (c *tappedConn) noteStanding(standing *walproto.Standing) {
	c.node = standing.Node
	c.reported = max(c.reported, standing.From, c.tap.directory.restore.Fork())
	t := c.tap
	t.mu.Lock()
	defer t.mu.Unlock()
	t.names[c.node] = c.machine.name
	if !slices.ContainsFunc(t.quorums, func(members []string) bool { return slices.Equal(members, standing.Members) }) {
		t.quorums = append(t.quorums, standing.Members)
	}
}

func (c *tappedConn) noteAck(lsn pg.LSN) {
	t, d := c.tap, c.tap.directory
	t.mu.Lock()
	t.acked[c.node] = max(t.acked[c.node], lsn)
	t.mu.Unlock()
	if lsn > d.restore.Fork() {
		d.successor.followed.Store(true)
	}
	if c.machine.losses.Load() != c.losses { // it was still on its way
		return
	}
	var commits []*simpg.Commit
	for commit := d.successor.Last(); commit != nil && commit.LSN > c.reported; commit = commit.Parent {
		if commit.LSN <= lsn {
			commits = append(commits, commit)
		}
	}
	for _, commit := range slices.Backward(commits) {
		d.source.ledger.acknowledge(c.machine.name, commit)
		d.host.managed.checkSoleAnswer(commit)
	}
	c.reported = max(c.reported, lsn)
}
