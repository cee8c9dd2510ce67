package pageapi

import (
	"context"
	"time"

	"everpage/cluster/placement"
	"everpage/pageapi/datadir"
	"everpage/wal/pg"
)

// Position is a lineage and an LSN on it. Branch 0 means main, and LSN 0 the newest readable LSN.
type Position struct {
	Branch uint32
	LSN    pg.LSN
	// Main indicates that the client wants main, and believes it to be Branch. A node that knows main to be another
	// lineage at that LSN fails with MainMoved. A node that does not know Branch yet waits for it.
	Main bool
}

// Pages is the storage behind a Server. Its errors carry codes (see Errorf). It may also implement PageCache,
// BlockScanner, Reacher and Changes.
type Pages interface {
	// Position waits up to wait for the LSN to become readable; on timeout, the error names the stage that lags. The
	// returned position has both Branch and LSN set, and may be read repeatedly.
	Position(ctx context.Context, at Position, wait time.Duration) (Position, error)
	// Page reads one page into dst, which is 8192 bytes long.
	Page(ctx context.Context, at Position, key pg.PageKey, dst []byte) error
	// Scan reads consecutive pages as part of a sequential scan of a fork.
	Scan(ctx context.Context, at Position, fork pg.RelFork, first pg.BlockNumber, dst []byte) error
	// Size returns the number of blocks of a fork.
	Size(ctx context.Context, at Position, fork pg.RelFork) (pg.BlockNumber, error)
	// Relations calls fn for every fork that exists, in key order.
	Relations(ctx context.Context, at Position, fn func(pg.RelFork, pg.BlockNumber) error) error
	// SLRUSegments lists the existing segments of an SLRU.
	SLRUSegments(ctx context.Context, at Position, slru pg.SLRU) ([]SLRUSegment, error)
	// SLRUSegment returns the content of one segment, with the length that its file would have.
	SLRUSegment(ctx context.Context, at Position, slru pg.SLRU, segment uint32) ([]byte, error)
	// History calls fn for the versions of a page at or below the position, newest first.
	History(ctx context.Context, at Position, key pg.PageKey, fn func(Version) error) error
	// State returns everything other than pages. Configuration files are included only if files is set, because that
	// may require asking the primary.
	State(ctx context.Context, at Position, files bool) (*ClusterState, error)
	// Resolve turns a target into an LSN.
	Resolve(ctx context.Context, t Target) (*Resolution, error)
	// Map returns the newest shard map.
	Map() *placement.Map
	// Main returns the number of the main lineage as known to this node, or 0 if there is none yet.
	Main() uint32
	// Readable returns the newest readable LSN of a lineage (0 for main), or 0 if there is none.
	Readable(branch uint32) pg.LSN
}

// PageCache is the optional fast path of Pages. A Server calls it on the goroutine that reads the connection, so its
// methods must not wait or read from a disk. If one returns false, the Server repeats the request through Pages, which
// also reports any error.
type PageCache interface {
	// ReadablePosition is like Pages.Position for a position that can be read without waiting.
	ReadablePosition(at Position) (Position, bool)
	// CachedPage is like Pages.Page for a page that is in memory.
	CachedPage(at Position, key pg.PageKey, dst []byte) bool
}

// BlockScanner is an optional extension of Pages.
type BlockScanner interface {
	// ScanBlocks is like Pages.Scan for ascending blocks with small gaps.
	ScanBlocks(ctx context.Context, at Position, fork pg.RelFork, blocks []pg.BlockNumber, dst []byte) error
}

// Leases pins LSNs against garbage collection.
type Leases interface {
	// Lease creates a lease, renews one (l.ID is not 0), or releases one (d is 0). The result has ID and Expires set.
	Lease(ctx context.Context, l Lease, d time.Duration) (Lease, error)
}

// Lease keeps an LSN of a lineage readable until it expires.
type Lease struct {
	ID      uint64
	Pos     Position
	Holder  string // shown to users as the reason why history is retained
	Expires time.Time
	// Moment requests that only this LSN be retained, so that the horizon can pass it. Other leases retain all later
	// history too. In a result, it reports which kind was granted.
	Moment bool
	// Kept marks the lease of a clone that has data of its own. Commands refuse to remove its pages without force.
	Kept bool
}

// SLRUSegment is one existing segment and the number of pages that its file has.
type SLRUSegment = datadir.SLRUSegment

// Version is one stored version of a page.
type Version struct {
	LSN    pg.LSN `json:"lsn"`
	Kind   string `json:"kind"`   // image, init, delta, damaged
	Record string `json:"record"` // resource manager and record type, or "import"
	Bytes  int    `json:"bytes"`
	// XID is that of the record, possibly a subtransaction. It is 0 if the record has none, and for images.
	XID pg.TransactionID `json:"xid,omitempty"`

	// A version may be older than the readable history, as those of the base backup are. Then either ReadableLSN is a
	// later LSN at which the page has this version and can be read, or there is none, and Unreadable is set.
	ReadableLSN pg.LSN `json:"-"`
	Unreadable  bool   `json:"-"`
}

// ClusterState is everything other than pages that a data directory needs.
type ClusterState struct {
	Branch          uint32 // lineage of the LSN; set by the server
	LSN             pg.LSN
	Cluster         datadir.Cluster
	Damage          []Damage // truncated to the first few hundred
	TimelineHistory []byte   // the .history file of the LSN's timeline, empty for 1
}

// Damage is a page that cannot be read.
type Damage struct {
	Key    pg.PageKey
	Since  pg.LSN
	Reason string
}

// Target names a point in a lineage's history: one of LSN, Time, XID and Name, or none of them for the newest readable
// LSN.
type Target struct {
	Branch uint32
	LSN    pg.LSN
	Time   *pg.Timestamp
	XID    *pg.TransactionID
	Name   string
	Before bool // exclude the target itself
	// Anywhere searches the other lineages if the target is not on main.
	Anywhere bool
	// CatchUp, for a target on main, is how long the node first waits for the commits that have returned on the
	// primary.
	CatchUp time.Duration
	// AwaitReplay makes the call fail with a [*ReplayError] while the target may lie in WAL that a node or the archive
	// has, but that is not readable yet. CatchUp implies it for main.
	AwaitReplay bool
	// RequireLatest makes a call with CatchUp fail if the primary does not respond, and neither does a node that may
	// have later commits.
	RequireLatest bool
	// PresumeLost makes a call with CatchUp wait only briefly for a connection to the primary. RequireLatest implies it.
	PresumeLost bool
}

// Resolution is a target's LSN.
type Resolution struct {
	LSN    pg.LSN        `json:"lsn"`
	Note   string        `json:"note,omitempty"` // remark for the user, such as that the target was clamped
	Around []CommitEntry `json:"around"`
	// Branch is the lineage of the LSN. Use it for subsequent reads, because a failover changes main.
	Branch uint32   `json:"branch,omitempty"`
	Major  pg.Major `json:"-"` // PostgreSQL version of the lineage; 0 if not reported
	// Stale says why commits may be missing despite Target.CatchUp.
	Stale string `json:"-"`
	// Lagging says that the primary has answered, and is known to have commits that are missing.
	Lagging bool `json:"-"`
}

// CommitEntry is a commit, an abort or a restore point.
type CommitEntry struct {
	Start pg.LSN           `json:"start"`
	End   pg.LSN           `json:"end"`
	Kind  string           `json:"kind"`
	XID   pg.TransactionID `json:"xid,omitempty"`
	Time  pg.Timestamp     `json:"time"`
	Name  string           `json:"name,omitempty"`
}
