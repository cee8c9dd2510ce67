package stream

import (
	"context"
	"errors"
	"fmt"
	"sync"
	"time"

	"everpage/wal"
	"everpage/wal/pg"
	"everpage/wal/retry"
)

// Defaults of a Receiver, those of wal_receiver_status_interval and wal_receiver_timeout.
const (
	defaultStatusInterval = 10 * time.Second
	defaultReceiveTimeout = 60 * time.Second
	defaultStallTimeout   = 30 * time.Second
	setupTimeout          = 30 * time.Second // connection to START_REPLICATION
)

// ReceiverOptions configures a Receiver. Conninfo, Name, SystemID, Major and SegmentSize are required, and so is Slot
// unless Passive is set.
type ReceiverOptions struct {
	Conninfo    string
	Name        string // application_name: what synchronous_standby_names and pg_stat_replication show
	Slot        string // a physical slot, which must exist
	SystemID    uint64
	Major       pg.Major
	SegmentSize wal.SegmentSize
	Newest      pg.TimelineID // with several hosts, skip those on an older timeline; 0: the sink's timeline
	Kind        pg.ServerKind
	// Passive streams without a slot, and reports no flush position. The server then never treats the receiver as a
	// synchronous standby, whatever synchronous_standby_names is (SyncRepGetCandidateStandbys).
	Passive bool

	StatusInterval time.Duration // at most this long between status updates; default 10 s
	// ReceiveTimeout is the silence after which the server is considered dead. It is pinged after half of that time.
	// The default is 60 s.
	ReceiveTimeout time.Duration
	StallTimeout   time.Duration // disconnect if one call of the sink takes longer; default 30 s
	Backoff        retry.Backoff // between attempts to connect; default 100 ms to 10 s
	OnState        func(Status)  // called at every change of state, by the goroutine of Run; must not block

	Connector Connector
	Pacer     Pacer // nil: WAL is never batched
}

func (o ReceiverOptions) withDefaults() ReceiverOptions {
	if o.StatusInterval <= 0 {
		o.StatusInterval = defaultStatusInterval
	}
	if o.ReceiveTimeout <= 0 {
		o.ReceiveTimeout = defaultReceiveTimeout
	}
	if o.StallTimeout <= 0 {
		o.StallTimeout = defaultStallTimeout
	}
	if o.Backoff == (retry.Backoff{}) {
		o.Backoff = retry.Backoff{Min: 100 * time.Millisecond, Max: 10 * time.Second}
		if o.Kind == pg.KindReplay { // a command is waiting, and WAL accumulates quickly
			o.Backoff.Max = time.Second
		}
	}
	return o
}

// State is the state of a Receiver.
type State string

// The states of a Receiver.
const (
	Stopped    State = "stopped"
	Connecting State = "connecting" // up to the server's answer to START_REPLICATION
	Comparing  State = "comparing"  // refetching the sink's last page for comparison
	Streaming  State = "streaming"
	Waiting    State = "waiting" // for the next attempt
)

// Status is a Receiver's state.
type Status struct {
	State     State     `json:"state"`
	Err       error     `json:"-"`              // why it waits or stopped
	Failures  int       `json:"failures"`       // attempts that failed in a row
	Server    Server    `json:"server"`         // as of the last connection
	Address   string    `json:"-"`              // of Server, as in Conn.Address
	Since     time.Time `json:"since,omitzero"` // start of the current stream
	Written   pg.LSN    `json:"written"`
	Flushed   pg.LSN    `json:"flushed"`           // as last acknowledged
	ServerEnd pg.LSN    `json:"server_end"`        // end of the server's WAL as of its last message
	Received  time.Time `json:"received,omitzero"` // time of its last message
}

// Receiver streams WAL from a primary into a Sink, as walreceiver does for a standby.
type Receiver struct {
	o      ReceiverOptions
	expect expect
	sink   Sink
	kick   chan struct{}

	mu      sync.Mutex
	status  Status
	session *session
}

// settled is how long WAL must have been kept for the next failure to do so to be another one.
const settled = time.Minute

// NewReceiver creates a receiver; Run starts it.
func NewReceiver(o ReceiverOptions, sink Sink) (*Receiver, error) {
	o = o.withDefaults()
	if err := checkSlotName(o.Slot); err != nil && !o.Passive {
		return nil, err
	}
	if o.Name == "" || o.SystemID == 0 || o.Major < pg.MajorFirst || o.Major > pg.MajorLast || !o.SegmentSize.Valid() {
		return nil, fmt.Errorf("receiver: name %q, system identifier %d, major %d and segment size %d: all are required", o.Name, o.SystemID, o.Major, o.SegmentSize)
	}
	return &Receiver{
		o:      o,
		expect: expect{o.SystemID, o.Major, o.SegmentSize, o.Kind},
		sink:   sink,
		kick:   make(chan struct{}, 1),
		status: Status{State: Stopped},
	}, nil
}

// Run streams until ctx is done, the timeline ends (*EndOfTimeline), or an error occurs for which Refused is true. It
// retries all other errors with backoff, including a lost connection and a full disk. Run may be called again, but not
// concurrently.
func (r *Receiver) Run(ctx context.Context) error {
	for failures := 0; ; {
		before, began := failures, time.Now()
		err := r.stream(ctx, &failures)
		if errors.Is(err, errNewTimeline) { // a new connection fetches the new timeline's history
			err = r.stream(ctx, &failures)
		}
		if e := (*SinkError)(nil); errors.As(err, &e) && time.Since(began) < settled {
			failures = max(failures, before) // the primary has WAL, but it can't be kept: asking for it again ten times a second helps nobody
		}
		if ctx.Err() != nil {
			err = context.Cause(ctx)
		}
		var end *EndOfTimeline
		if ctx.Err() != nil || errors.As(err, &end) || Refused(err) {
			r.setState(func(s *Status) { s.State, s.Err, s.Failures = Stopped, err, failures })
			return err
		}
		failures++
		wait := r.o.Backoff.After(failures)
		r.setState(func(s *Status) { s.State, s.Err, s.Failures = Waiting, err, failures })
		_ = retry.Sleep(ctx, wait) // the next attempt notices that ctx has ended
	}
}

// Status returns the receiver's current status.
func (r *Receiver) Status() Status {
	r.mu.Lock()
	defer r.mu.Unlock()
	s := r.status
	if r.session != nil {
		r.session.fill(&s)
	}
	return s
}

// Notify schedules a status update if a position has advanced. Call it when Sink.Applied advances, to support
// synchronous_commit = remote_apply. It does not block.
func (r *Receiver) Notify() {
	select {
	case r.kick <- struct{}{}:
	default:
	}
}

func (r *Receiver) setState(change func(*Status)) {
	r.mu.Lock()
	change(&r.status)
	s := r.status
	r.mu.Unlock()
	if r.o.OnState != nil {
		r.o.OnState(s)
	}
}

// stream connects once and streams until something ends it. It sets failures to 0 once WAL is streamed.
func (r *Receiver) stream(ctx context.Context, failures *int) error {
	r.setState(func(s *Status) { s.State = Connecting })
	pos, err := r.sink.Resume(ctx)
	if err != nil {
		return &SinkError{"resume", err}
	}
	s, err := r.connect(ctx, pos)
	if err != nil {
		return err
	}
	defer s.w.close()
	r.mu.Lock()
	r.session = s
	r.mu.Unlock()
	defer func() {
		r.mu.Lock()
		s.fill(&r.status)
		r.session = nil
		r.mu.Unlock()
	}()
	s.streaming = func() {
		*failures = 0
		r.setState(func(st *Status) { st.State, st.Err, st.Failures, st.Since = Streaming, nil, 0, time.Now() })
	}
	r.setState(func(st *Status) { st.State = Comparing })
	return s.run()
}

// connect makes a connection, checks the server and takes the connection over.
func (r *Receiver) connect(ctx context.Context, pos Position) (*session, error) {
	setup, cancel := context.WithTimeoutCause(ctx, setupTimeout, fmt.Errorf("%w: no response within %v", ErrSilent, setupTimeout))
	defer cancel()
	via := Connector{Network: socketNetwork{r.o.Connector}, Filter: r.o.Connector.Filter}
	c, err := via.ConnectOne(setup, r.o.Conninfo, Replication, r.o.Name, ServerIdentity{r.o.SystemID, max(pos.Timeline, r.o.Newest), r.o.Kind})
	if err != nil {
		return nil, err
	}
	defer c.Close()
	server, err := IdentifySystem(setup, c)
	if err != nil {
		return nil, err
	}
	r.mu.Lock()
	r.status.Server, r.status.ServerEnd = server, server.Position
	r.status.Address = c.address
	r.mu.Unlock()
	if err := r.expect.check(server); err != nil {
		return nil, fmt.Errorf("%s: %w", c.where, err)
	}
	h, err := TimelineHistory(setup, c, server.Timeline)
	if err != nil {
		return nil, err
	}
	if err := r.admit(setup, c, Candidate{Address: c.address, Server: server, History: &h}); err != nil {
		return nil, err
	}
	from, err := locate(pos, server, h, r.o.SegmentSize)
	if err != nil {
		return nil, fmt.Errorf("%s: %w", c.where, err)
	}
	s := &session{r: r, pos: pos, from: from, server: server, history: h, dirty: make(chan struct{}, 1), stop: make(chan struct{})}
	// Nothing is left to receive from a timeline that was left before our end.
	s.slot = !r.o.Passive && (!from.switched || pos.Next < from.at)
	if s.slot && server.Major >= 15 {
		if _, err := ReadSlot(setup, c, r.o.Slot); err != nil {
			return nil, adviseSlot(r.o.Slot, from.start, err)
		}
	}
	if s.w, err = c.takeOver(ctx); err != nil {
		return nil, err
	}
	s.socket = socketOf(s.w.net)
	s.written.Store(uint64(pos.Next))
	s.flushed.Store(uint64(pos.Next))
	s.serverEnd.Store(uint64(server.Position))
	return s, nil
}

// admit asks the Filter, if there is one, and then adds the server's synchronous_standby_names to the status.
func (r *Receiver) admit(ctx context.Context, c *Conn, candidate Candidate) error {
	filter := r.o.Connector.Filter
	if filter == nil {
		return nil
	}
	if err := filter.Admit(ctx, candidate); err != nil {
		return err
	}
	names, err := c.SynchronousNames(ctx, ServerIdentity{Kind: r.o.Kind})
	if err != nil {
		return err
	}
	r.mu.Lock()
	defer r.mu.Unlock()
	r.status.Server.SynchronousNames = names
	return nil
}
