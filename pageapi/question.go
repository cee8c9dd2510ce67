package pageapi

// This file has questions: small messages of the framed protocol that ask a node which shard map and which main it knows,
// and optionally its reach, which is how far it has a lineage. They are a shortcut for GetShardMap and ResolveTarget.
// Whenever a question gets no valid answer, the client makes the gRPC call, which explains errors and handles strangers.
//
// A question is a page request without blocks, with flagQuestion.

import (
	"context"
	"encoding/binary"
	"time"

	"github.com/cespare/xxhash/v2"

	"everpage/pageapi/access"
	"everpage/wal/pg"
)

// Reach is how far a node has a lineage.
type Reach struct {
	Branch   uint32
	Readable pg.LSN
	// Spooled bounds the WAL that the node had passed on when it was asked, and with a Feeder also all that it has
	// received. 0 means unknown.
	Spooled pg.LSN
	// Feeder, if set, is the address of another node. For the time Promised, this node takes WAL of the lineage only from
	// there, and tells no latest LSN of another main.
	Feeder   string
	Promised time.Duration
}

// Reacher is an optional extension of Pages that makes reads without an LSN cheaper. Branch 0 means main.
type Reacher interface {
	Reach(ctx context.Context, branch uint32) (Reach, error)
	// ReachNow is like Reach, but returns false instead of waiting or failing.
	ReachNow(branch uint32) (Reach, bool)
}

// report is the answer to a question.
type report struct {
	mapEpoch  uint64
	mainEpoch uint64
	main      uint32
	reach     Reach // only with flagReach
}

// A report on the wire is answerReport, main, the lineage and the promised milliseconds (uint32 each), the two epochs, the
// readable and the spooled LSN (uint64 each), the feeder, and a checksum (uint64).
const (
	reportHead = 48
	reportTail = 8
)

// reportChecksum binds a report to its question, and to the ID of a cluster, which includes the source and the branch.
func reportChecksum(cluster string, question, body []byte) uint64 {
	var d xxhash.Digest
	d.Reset()
	d.Write(question)
	d.Write(body)
	d.WriteString(cluster)
	return d.Sum64()
}

func (r report) encode(cluster string, question []byte) []byte {
	le := binary.LittleEndian
	b := make([]byte, 0, reportHead+len(r.reach.Feeder)+reportTail)
	for _, n := range [...]uint32{answerReport, r.main, r.reach.Branch, uint32(r.reach.Promised.Milliseconds())} {
		b = le.AppendUint32(b, n)
	}
	for _, n := range [...]uint64{r.mapEpoch, r.mainEpoch, uint64(r.reach.Readable), uint64(r.reach.Spooled)} {
		b = le.AppendUint64(b, n)
	}
	b = append(b, r.reach.Feeder...)
	return le.AppendUint64(b, reportChecksum(cluster, question, b))
}

func parseReport(cluster string, question, b []byte) (report, error) {
	le := binary.LittleEndian
	if len(b) < reportHead+reportTail || le.Uint32(b) != answerReport {
		return report{}, errAnswer
	}
	body := b[:len(b)-reportTail]
	if le.Uint64(b[len(body):]) != reportChecksum(cluster, question, body) {
		return report{}, errAnswer
	}
	reach := Reach{
		Branch:   le.Uint32(b[8:]),
		Promised: time.Duration(le.Uint32(b[12:])) * time.Millisecond,
		Readable: pg.LSN(le.Uint64(b[32:])),
		Spooled:  pg.LSN(le.Uint64(b[40:])),
		Feeder:   string(body[reportHead:]),
	}
	return report{main: le.Uint32(b[4:]), mapEpoch: le.Uint64(b[16:]), mainEpoch: le.Uint64(b[24:]), reach: reach}, nil
}

// isQuestion requires a request that parseQuery has accepted.
func isQuestion(request []byte) bool { return request[requestFlags]&flagQuestion != 0 }

// report answers a question, or returns nil. It calls find if the question is for the reach.
func (s *Server) report(question []byte, find func(Reacher) (Reach, bool)) []byte {
	reacher, ok := s.pages.(Reacher)
	if !ok {
		return nil
	}
	var r report
	if question[requestFlags]&flagReach != 0 {
		if r.reach, ok = find(reacher); !ok {
			return nil
		}
	}
	id := Identity{Main: s.pages.Main()}
	if s.cluster != nil {
		id = s.cluster.Identity()
	}
	r.main, r.mainEpoch = id.Main, id.MainEpoch
	if m := s.pages.Map(); m != nil {
		r.mapEpoch = m.Epoch
	}
	return r.encode(id.Cluster, question)
}

// answerNow answers a question unless that would have to wait.
func (s *Server) answerNow(question []byte, branch uint32, answer func(...[]byte) error) (done bool, err error) {
	b := s.report(question, func(r Reacher) (Reach, bool) { return r.ReachNow(branch) })
	if b == nil {
		return false, nil
	}
	return true, answer(b)
}

// awaitReport returns the answer to a question. An empty one declines it.
func (f *framed) awaitReport(ctx context.Context, question []byte, source string, branch uint32) []byte {
	if access.Check(f.client.who, readPages) != nil {
		return nil
	}
	s, err := f.s.serverOf(f.client.who, source)
	if err != nil {
		return nil
	}
	return s.report(question, func(r Reacher) (Reach, bool) {
		reach, err := r.Reach(ctx, branch)
		return reach, err == nil
	})
}

// question asks a node, and fetches its shard map if that or its main is news. flags is flagReach or 0. Without ok, the
// caller must use gRPC.
func (c *Client) question(ctx context.Context, n *node, flags byte, branch uint32) (_ Reach, ok bool) {
	source := c.source.Load()
	if source.name == "" || c.shardMap.Load() == nil {
		return Reach{}, false
	}
	q := query{at: Position{Branch: branch}, source: source.name}
	question := q.append(make([]byte, 0, requestHead+len(q.source)+3))
	question[requestFlags] |= flagQuestion | flags
	r, err := n.exchangeQuestion(ctx, c.clusterID(), question)
	if err == nil && c.isNews(r) {
		_, err = c.fetchMap(ctx, n)
	}
	return r.reach, err == nil
}

func (n *node) exchangeQuestion(ctx context.Context, cluster string, question []byte) (r report, err error) {
	conn, _, err := n.lanes[kindOf(0)].conn(ctx, n)
	if err != nil {
		return r, err
	}
	err = conn.Do(ctx, question, func(b []byte) (err error) {
		r, err = parseReport(cluster, question, b)
		return err
	})
	return r, err
}

// isNews reports whether a node knows a newer shard map or a newer main than the client.
func (c *Client) isNews(r report) bool {
	c.adopting.Lock()
	defer c.adopting.Unlock()
	return r.mapEpoch > c.shardMap.Load().Epoch || c.main.precedes(r.main, r.mainEpoch)
}
