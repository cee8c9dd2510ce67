// Package primary is "everpage primary". Each process of that command is an agent. The agent that has the primary lock is the
// holder, and runs the source's primary on a mount. The others are spares.
//
// An agent repeats one cycle. It asks the nodes how the source stands, and Decide chooses a step. A step that acquires the lock
// lasts until its server has exited, and then releases the lock. A directory is never recovered after a crash: a take-over
// replaces it.
//
// The package reaches its machine only through Machine, which package machine implements.
package primary

import (
	"context"
	"errors"
	"log/slog"
	"os"
	"time"

	"everpage/cmd/compute/takeover"
	"everpage/pageapi"
	"everpage/wal/pg"
)

// DefaultPeriod is that of the primary lock.
const DefaultPeriod = 10 * time.Second

// Options configures Run.
type Options struct {
	Name    string        // of this agent: its machine and directory
	Address string        // of its server, as from stream.ParseAddress
	Period  time.Duration // of silence after which a spare takes over
	Create  bool          // it may create the database

	// Connect returns a new client of the source. An agent makes another once the nodes have been silent for long, since
	// they may have been recovered as another cluster.
	Connect func() (*pageapi.Client, error)
	Machine Machine
	Log     *slog.Logger
	// Announce is called whenever the agent's role or the URL of the database has changed.
	Announce func(Announcement)
	// Reload receives when the server is to read its configuration again. It may be nil.
	Reload <-chan os.Signal
	// Monitor gets the agent's state.
	Monitor *Monitor
}

// ErrOptions marks an error of a Machine that only other options can mend.
var ErrOptions = errors.New("invalid options")

// ErrCreation marks an error of a Machine that every creation of the database would meet.
var ErrCreation = errors.New("could not create the database")

// Announcement is what an agent tells its user.
type Announcement struct {
	Role string `json:"role"` // RoleHolder or RoleSpare
	URL  string `json:"url"`  // lists the servers of all agents
}

// The roles of an agent.
const (
	RoleHolder = "holder"
	RoleSpare  = "spare"
)

// Machine has the directories and the servers of an agent. Its methods other than Directories, DeliverWAL and Remove are called by one
// goroutine.
type Machine interface {
	// Directories lists what the agent has made, and not removed.
	Directories() ([]Directory, error)
	// HasHeldDatabase reports whether the nodes have ever followed one of its directories.
	HasHeldDatabase() bool
	// Check returns why the machine could not succeed the primary.
	Check(ctx context.Context, pages *pageapi.Client) error

	// Seed makes an empty database that only the nodes can log in to, with a password.
	Seed(ctx context.Context, password string) (Seed, error)
	// Reach waits until the nodes can read a position, for as long as they make progress.
	Reach(ctx context.Context, pages *pageapi.Client, at pageapi.Position) (pageapi.Position, error)
	// Write makes the directory of a take-over that has fenced the primary. Its mount gets an ID.
	Write(ctx context.Context, t *takeover.TakeOver, mountID string, at pageapi.Position) error
	// Start starts the server of a directory. Its mount sends the WAL to the nodes, which completes a pending take-over.
	Start(ctx context.Context, id string) (Server, error)
	// DeliverWAL sends recovered nodes the WAL of a directory whose server does not run, and returns once they have it.
	DeliverWAL(ctx context.Context, pages *pageapi.Client, id string) error
	// Deliver follows the exit of a directory's server. If that was shut down cleanly, it sends the nodes what a successor
	// inherits, and returns the checkpoint even after an error. Otherwise it returns 0 at once.
	Deliver(ctx context.Context, id string) (pg.LSN, error)
	// Retire follows Deliver, and ends the use of a directory. After a clean shutdown it makes that durable.
	Retire(ctx context.Context, id string) error
	// Remove deletes a directory.
	Remove(ctx context.Context, id string) error
}

// Directory is a data directory.
type Directory struct {
	ID       string // of the take-over that has made it
	Shutdown pg.LSN // its last checkpoint if it was retired after a clean shutdown, and otherwise 0

	// These are set once a cluster has followed it.
	Cluster  string // ID of the last one
	Timeline pg.TimelineID
	Fork     pg.LSN
}

// Seed is the server whose base backup begins a new database.
type Seed interface {
	SystemID() uint64
	// Start returns once it accepts connections.
	Start(ctx context.Context) error
	// Upload returns once the object store has the base backup that the nodes are taking.
	Upload(ctx context.Context, pages *pageapi.Client) error
	// DropRole drops the role of the nodes, and returns a position after that, once they can read it.
	DropRole(ctx context.Context, pages *pageapi.Client) (pg.LSN, error)
	// Close stops and deletes it.
	Close() error
}

// Server is a running server. Only Probe and Certify wait.
type Server interface {
	// Probe succeeds once a part has shown any sign of life. It need not return while that is stuck.
	Probe(ctx context.Context, part Part) error
	// Certify renews the server's certificate, if that is the cluster's, and is due or lacks any of some hosts.
	Certify(ctx context.Context, pages *pageapi.Client, hosts []string) error
	// Started is closed once it accepts connections, if only on its Unix socket.
	Started() <-chan struct{}
	// IsOpen reports whether it has begun to admit the clients that its configuration allows.
	IsOpen() bool
	// Reload makes it read its configuration again.
	Reload()
	// Pause stops all its processes, and Continue resumes them.
	Pause()
	Continue()
	// ShutDown begins a fast shutdown, also if it is paused. Paused sessions continue after half a second.
	ShutDown()
	// Kill ends its sessions at once, and admits no other.
	Kill()
	// Abort follows Kill, and ends its mount, for which its processes may be waiting.
	Abort()
	// Exited is closed once none of its processes is left.
	Exited() <-chan struct{}
}
