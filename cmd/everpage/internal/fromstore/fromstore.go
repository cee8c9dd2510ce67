// Package fromstore lets a command read an object store on a machine that has no node.
//
// It has no reader of its own. It runs a temporary node (node.Temporary) inside the process, which does the same
// read-only recovery as a drill, and the command is an ordinary client of that node. This package adds what keeps the
// node private and its answers honest:
//
//   - network.go connects to it without a port.
//   - scratch.go has its data directory, with the metadata and the WAL since the last upload of pages.
//   - target.go refuses a target that damage to the backup may have moved to an earlier state.
//   - serve.go starts over with another node, around a corrupt layer or from an earlier root.
package fromstore

import (
	"context"
	"crypto/tls"
	"errors"
	"fmt"
	"io"
	"log/slog"
	"net/http/httptrace"
	"sync/atomic"
	"time"

	"everpage/backup/store"
	"everpage/cluster/link"
	"everpage/cluster/members"
	"everpage/cmd/node"
	"everpage/cmd/target"
	"everpage/pageapi"
	"everpage/wal/disk"
)

// Options say what to read.
type Options struct {
	URL      string
	Keys     store.Keys
	Source   string // see node.Temporary
	TempDir  string // in which the scratch directory is made, unless it can be beside Task.Destination
	Task     Task
	Timeout  time.Duration // for the store's first answer
	Messages io.Writer     // receives warnings
}

// Backup is one source in an object store, with the temporary node that serves it.
type Backup struct {
	opt       Options
	scratch   *scratch
	network   network
	recovered node.Recovered

	asked  pageapi.Target // of the last call of Resolve
	point  target.Point   // its result, as far as it got
	repeat node.Repeat    // what the earlier attempts have found
	search *search        // nil until a target has turned out to be expired
	final  bool           // the task writes a result with damage, so no attempt can follow
}

// New makes the scratch directory. The caller closes the Backup.
func New(opt Options) (*Backup, error) {
	s, err := placeScratch(opt.Task.Destination, opt.TempDir)
	if err != nil {
		return nil, fmt.Errorf("could not create a temporary directory (TMPDIR selects another place): %w", err)
	}
	return &Backup{opt: opt, scratch: s, network: newNetwork()}, nil
}

// Close removes the scratch directory.
func (b *Backup) Close() error { return b.scratch.remove() }

// DiskUsed returns the size of the scratch directory.
func (b *Backup) DiskUsed() int64 { return int64(disk.Used(b.scratch.data())) }

// Address returns the address at which other processes of this account reach the node, as they would any local one.
func (b *Backup) Address() string { return b.network.address(pagePort) }

// OtherSources lists the sources that were left out in favor of the default one.
func (b *Backup) OtherSources() []string { return b.recovered.Others }

// Client returns a client that can reach nothing but the node. The caller closes it.
func (b *Backup) Client(source string) (*pageapi.Client, error) {
	c, err := pageapi.NewClientWith([]string{b.Address()}, &link.Dialer{Network: b.network})
	if err != nil {
		return nil, err
	}
	c.UseSource(source)
	return c, nil
}

// spoolKeep is how much WAL stays on disk after its replay. What a restore needs beyond that comes from the archive.
const spoolKeep = 1 << 20

func (b *Backup) config() node.Config {
	return node.Config{
		Data:            b.scratch.data(),
		Listen:          b.Address(),
		Raft:            b.network.address(raftPort),
		Gossip:          b.network.address(gossipPort),
		Network:         b.network,
		GossipTransport: members.Silent,
		Store:           b.opt.URL,
		StoreKeys:       b.opt.Keys,
		OpenStore:       b.openStore,
		Recover:         true,
		ReadOnly:        true,
		Temporary: &node.Temporary{
			Source: b.opt.Source, Target: b.opt.Task.target(), Jobs: b.opt.Task.Jobs,
			TrustsLayers: b.opt.Task.AvoidsDamage, Repeat: &b.repeat,
		},
		SpoolKeep: spoolKeep,
		Logger:    slog.New(warnings{b.opt.Messages}),
	}
}

// openStore opens the store, and fails unless it answers in time. A node would wait for it.
func (b *Backup) openStore(ctx context.Context, url string) (store.Store, error) {
	ctx, cancel := context.WithTimeout(ctx, b.opt.Timeout)
	defer cancel()
	var unreached atomic.Pointer[error] // the S3 client retries these errors, and then reports only the deadline
	note := func(err error) {
		if err != nil && ctx.Err() == nil {
			unreached.Store(&err)
		}
	}
	traced := httptrace.WithClientTrace(ctx, &httptrace.ClientTrace{
		DNSDone:          func(lookup httptrace.DNSDoneInfo) { note(lookup.Err) },
		ConnectDone:      func(_, _ string, err error) { note(err) },
		TLSHandshakeDone: func(_ tls.ConnectionState, err error) { note(err) },
	})
	s, err := store.Open(traced, url)
	if err == nil {
		err = store.Encrypt(s, b.opt.Keys).Check(traced)
	}
	if err != nil && errors.Is(ctx.Err(), context.DeadlineExceeded) {
		if cause := unreached.Load(); cause != nil {
			err = *cause
		}
		return nil, pageapi.Errorf(pageapi.Unavailable, "the object store did not respond within --timeout (%s): %w", b.opt.Timeout, err)
	}
	return s, err
}

// warnings prints the errors in the node's log, which include the losses of its recovery. The rest of the log is for the
// operator of a cluster.
type warnings struct{ out io.Writer }

// Enabled implements slog.Handler.
func (warnings) Enabled(_ context.Context, level slog.Level) bool { return level >= slog.LevelError }

// WithAttrs implements slog.Handler.
func (w warnings) WithAttrs([]slog.Attr) slog.Handler { return w }

// WithGroup implements slog.Handler.
func (w warnings) WithGroup(string) slog.Handler { return w }

// Handle implements slog.Handler.
func (w warnings) Handle(_ context.Context, r slog.Record) error {
	text := r.Message
	for attr := range r.Attrs {
		if attr.Key == "error" || attr.Key == "reason" {
			text += ": " + attr.Value.String()
		}
	}
	_, err := fmt.Fprintln(w.out, "warning:", text)
	return err
}
