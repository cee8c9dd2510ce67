package pageapi

import (
	"context"
	"errors"
	"fmt"
	"sync"
	"time"

	pb "everpage/pageapi/pagepb/everpage/v1"
)

// A branch number and an LSN name a state only within one cluster. A cluster that was recovered from the object store may
// lack the newest WAL, and may later receive other WAL with the same LSNs and branch numbers. A client that keeps a
// position for long therefore keeps its fingerprint, too, and has each node process prove that it has the same history.

// Fingerprint identifies the history up to a position.
type Fingerprint struct {
	Cluster  string `json:"cluster"`          // ID of the cluster in which it was taken or last confirmed
	SystemID uint64 `json:"system_id,string"` // of the PostgreSQL cluster
	State    uint64 `json:"state,string"`     // hash of the last commit and of the control state
	// WAL is the hash of the last WAL bytes after that commit, or 0 if the node no longer has them.
	WAL uint64 `json:"wal,string"`
	// NeedsWAL is set once a node has reported different WAL. From then on, nodes with no WAL to compare are rejected.
	NeedsWAL bool `json:"needs_wal,omitempty"`
}

// Absence says why a node has no fingerprint of a position.
type Absence = pb.Absence

// The kinds of Absence; see page.proto.
const (
	AbsentPending = pb.Absence_ABSENCE_PENDING
	AbsentEnded   = pb.Absence_ABSENCE_ENDED
	AbsentDeleted = pb.Absence_ABSENCE_DELETED
)

// AbsentError is the error of Cluster.Fingerprint for a position that the node cannot answer.
type AbsentError struct {
	Absence Absence
	Err     error
}

func (e *AbsentError) Error() string { return e.Err.Error() }
func (e *AbsentError) Unwrap() error { return e.Err }

// LostError indicates that the cluster does not have the history of a bound position. Its code is OutOfWindow.
type LostError struct {
	Reason   string
	OtherWAL bool // only the WAL itself differs; see Fingerprint.NeedsWAL
}

func (e *LostError) Error() string { return e.Reason }

func lost(format string, args ...any) *LostError {
	return &LostError{Reason: fmt.Sprintf(format, args...)}
}

// Identity identifies a node's cluster and its current main lineage.
type Identity struct {
	Cluster   string
	Main      uint32
	MainEpoch uint64 // increases whenever Main changes

	// See GetShardMapResponse.
	Source       string
	SourceUnused bool
}

// Cluster provides a [Server] with information about its cluster.
type Cluster interface {
	Identity() Identity
	// Fingerprint waits up to wait for the position. It returns an *AbsentError if the position is not readable.
	Fingerprint(ctx context.Context, at Position, wait time.Duration) (Fingerprint, error)
}

// WithCluster makes the server report the identity and fingerprints of c.
func (s *Server) WithCluster(c Cluster) *Server {
	if s.cluster = c; c != nil {
		s.source = c.Identity().Source
	}
	return s
}

// GetFingerprint returns the fingerprint of a position.
func (s *Server) GetFingerprint(ctx context.Context, req *pb.GetFingerprintRequest) (*pb.GetFingerprintResponse, error) {
	at := positionFromWire(req.At)
	switch {
	case s.cluster == nil:
		return s.UnimplementedPageServiceServer.GetFingerprint(ctx, req)
	case at.Branch == 0 || at.LSN == 0:
		return nil, toGRPC(Errorf(Invalid, "a fingerprint requires a lineage number and an LSN"))
	}
	f, err := s.cluster.Fingerprint(ctx, at, waitOf(req.TimeoutMs))
	resp := &pb.GetFingerprintResponse{Cluster: s.cluster.Identity().Cluster, SystemId: f.SystemID, State: f.State, Wal: f.WAL}
	if absent, ok := errors.AsType[*AbsentError](err); ok {
		resp.Absence, resp.Reason = absent.Absence, absent.Error()
	} else if err != nil {
		return nil, toGRPC(err)
	}
	return seal("GetFingerprint", req, unary, resp)
}

// Fingerprint returns the fingerprint of a position, which must specify both a lineage and an LSN.
func (c *Client) Fingerprint(ctx context.Context, at Position) (Fingerprint, error) {
	nodes, err := c.allHosts(ctx, at)
	if err != nil {
		return Fingerprint{}, err
	}
	return firstOf(c, ctx, nodes, callPatience, func(ctx context.Context, n *node) (Fingerprint, error) {
		r, err := n.fingerprint(ctx, at, timeoutMS(ctx))
		switch {
		case err != nil:
			return Fingerprint{}, err
		case r.Absence == AbsentDeleted:
			return Fingerprint{}, &Error{OutOfWindow, lost("%s", r.Reason)}
		case r.Absence != pb.Absence_ABSENCE_NONE:
			return Fingerprint{}, Errorf(Unavailable, "%s", r.Reason)
		}
		return Fingerprint{Cluster: r.Cluster, SystemID: r.SystemId, State: r.State, WAL: r.Wal}, nil
	})
}

// fingerprint asks the node. An error of the call itself is a *transportError.
func (n *node) fingerprint(ctx context.Context, at Position, timeoutMS uint32) (*pb.GetFingerprintResponse, error) {
	req := &pb.GetFingerprintRequest{At: positionToWire(at), TimeoutMs: timeoutMS}
	resp, err := n.pages.GetFingerprint(ctx, req)
	if err != nil {
		return nil, &transportError{err: fromGRPC(n.address, err)}
	}
	return resp, check(n.address, "GetFingerprint", req, unary, resp)
}

// binding is a position with the history that it must have.
type binding struct {
	at   Position
	want Fingerprint
}

// Bind makes the client accept pages, SLRU segments, sizes and states only from nodes that have the history of a
// fingerprint up to its position. Other nodes cause a *LostError.
func (c *Client) Bind(at Position, f Fingerprint) {
	if old := c.bound.Load(); old == nil || *old != (binding{at, f}) {
		c.bound.Store(&binding{at, f})
	}
}

// judge compares a node's answer with the binding. It returns nil, a *LostError, or an error after which to ask again.
func (b *binding) judge(r *pb.GetFingerprintResponse) error {
	recovered := r.Cluster != b.want.Cluster
	switch {
	case r.SystemId != 0 && r.SystemId != b.want.SystemID:
		return lost("lineage %d now holds the history of another database system (%d, not %d)", b.at.Branch, r.SystemId, b.want.SystemID)
	case r.Absence == AbsentDeleted:
		return lost("the history at %s of lineage %d was deleted: %s", b.at.LSN, b.at.Branch, r.Reason)
	case r.Absence == AbsentEnded && recovered:
		return lost("the cluster was recovered without the WAL up to %s of lineage %d; only a primary that still has this WAL can bring it back (%s)", b.at.LSN, b.at.Branch, r.Reason)
	case r.Absence != pb.Absence_ABSENCE_NONE:
		return &laggingError{Errorf(Unavailable, "%s", r.Reason)}
	}
	otherWAL := recovered && b.want.WAL != 0 && r.Wal != b.want.WAL && (r.Wal != 0 || b.want.NeedsWAL)
	if r.State == b.want.State && !otherWAL {
		return nil
	}
	err := lost("the cluster was recovered without the WAL up to %s of lineage %d, and has since received other WAL at that position", b.at.LSN, b.at.Branch)
	err.OtherWAL = r.State == b.want.State
	return err
}

// confirmWait is how long a node may wait for a bound position.
const confirmWait = 50 * time.Millisecond

// confirmation says that the processes behind a node's first so many connections satisfy a binding.
type confirmation struct {
	dials uint64
	of    *binding
}

// maxConfirmations bounds how often one call is repeated because connections were opened meanwhile.
const maxConfirmations = 8

// confirmed runs call, which asks one node, so that its outcome is that of a process which satisfies the binding. Any new
// connection may lead to another process, so an outcome counts only if none was opened since the confirmation began.
func (c *Client) confirmed(ctx context.Context, n *node, call func() error) error {
	b := c.bound.Load()
	if b == nil {
		return call()
	}
	for range maxConfirmations {
		now := confirmation{n.dials.Load(), b}
		if last := n.confirmed.Load(); last == nil || *last != now {
			if err := c.confirm(ctx, n, b); err != nil {
				return err
			}
			if n.dials.Load() != now.dials {
				continue
			}
			n.confirmed.Store(new(now))
		}
		if err := call(); n.dials.Load() == now.dials || err != nil && classify(err).conn != connIntact {
			return err
		}
	}
	return Errorf(Unavailable, "node %s keeps closing its connections", n.address)
}

func (c *Client) confirm(ctx context.Context, n *node, b *binding) error {
	r, err := n.fingerprint(ctx, b.at, uint32(confirmWait.Milliseconds()))
	if err != nil {
		return err
	}
	err = b.judge(r)
	if _, ok := errors.AsType[*LostError](err); !ok {
		return err
	}
	if r.Cluster != c.clusterID() { // another cluster may have taken the address, while ours lives on
		if _, err := c.fetchMap(ctx, n); err != nil {
			return err
		}
	}
	return &Error{OutOfWindow, err}
}

// Confirm finds a node that has the bound position, learns its shard map, and returns the ID of its cluster. It returns
// a *LostError if some node lacks the position, and none that answers has or expects it.
func (c *Client) Confirm(ctx context.Context) (cluster string, err error) {
	b := c.bound.Load()
	if b == nil {
		return "", Errorf(Invalid, "the client is not bound to a position")
	}
	nodes, err := c.seedNodes()
	if err != nil {
		return "", err
	}
	var mu sync.Mutex
	var lostErr, pendingErr error
	type found struct {
		n *node
		m *pb.GetShardMapResponse
	}
	f, err := firstOf(c, ctx, nodes, callPatience, func(ctx context.Context, n *node) (found, error) {
		r, err := n.fingerprint(ctx, b.at, uint32(confirmWait.Milliseconds()))
		if err != nil {
			return found{}, Errorf(Unavailable, "%w", err)
		}
		err = b.judge(r)
		if err == nil {
			m, err := n.shardMap(ctx)
			return found{n, m}, err
		}
		mu.Lock()
		defer mu.Unlock()
		if _, ok := errors.AsType[*LostError](err); ok {
			lostErr = err
		} else {
			pendingErr = err
		}
		return found{}, Errorf(Unavailable, "%w", err) // the next node is asked
	})
	if err == nil {
		_, err = c.learnMap(ctx, f.n, f.m, f.m.Cluster == b.want.Cluster)
		if errors.Is(err, errOtherCluster) { // the nodes that the client uses so far still answer
			return c.clusterID(), nil
		}
		return f.m.Cluster, err
	}
	mu.Lock()
	defer mu.Unlock()
	switch {
	case pendingErr != nil:
		return "", pendingErr
	case lostErr != nil:
		return "", &Error{OutOfWindow, lostErr}
	}
	return "", err
}
