package sim

import (
	"context"
	"fmt"
	"log/slog"
	"os"
	"path/filepath"
	"sync"
	"sync/atomic"
	"time"

	"everpage/cluster/pki"
	"everpage/cmd/node"
	"everpage/deploy/test/sim/simnet"
	"everpage/deploy/test/sim/simpg"
	"everpage/pageapi"
)

const (
	maxNodes = 7 // of a seed, and of a script that does not begin with more
	clientIP = "127.77.2.1"

	// commandTimeout bounds one read or one command of the operator.
	commandTimeout = 30 * time.Second
	// verifyTimeout bounds "everpage verify", which reads all objects of all lineages.
	verifyTimeout = 5 * time.Minute
)

// world is everything that a script acts on. Only the script's goroutine changes its fields.
type world struct {
	ctx       context.Context
	dir       string
	log       *slog.Logger
	logWatch  *logWatch
	recording *simpg.Recording
	played    *transcript

	settings node.Config // what all nodes have in common
	size     int         // the first so many machines are members of a healed cluster
	network  *simnet.Network
	bucket   *bucket // nil without an object store
	machines []*machine
	sources  []*source
	diskLost bool // since the cluster last healed or was recovered

	second    secondCopy
	recovered bool // at some time

	unreplicated bool // the script has asked for one replica at some time

	branches     map[string]*branch
	certificates map[string]*pki.Credentials // those that the script has issued, by name

	isInsecure       bool                            // the nodes use no TLS
	agentCertificate atomic.Pointer[pki.Credentials] // of "everpage primary"

	allSetBack atomic.Bool // all disks were set back since the cluster last healed

	commitEvery time.Duration // the shortest interval between the commits of a primary
	pace        atomic.Int64  // the current interval
	background  sync.WaitGroup

	rsync *rsync // nil unless one is in progress
}

// failf ends the simulation. It may be called from any goroutine.
func (w *world) failf(format string, args ...any) {
	message := fmt.Sprintf(format, args...)
	w.log.Error("SIM failure", "reason", message)
	w.played.fail(message)
}

// must fails on an error of the simulation itself.
func (w *world) must(err error) {
	if err != nil {
		w.failf("%v", err)
	}
}

// newDir returns the path of a directory that does not exist yet.
func (w *world) newDir(name string) string {
	parent, err := os.MkdirTemp(w.dir, name+"-")
	w.must(err)
	return filepath.Join(parent, "data")
}

// newClient returns a routing client for a source, which knows the given machines. The caller closes it.
func (w *world) newClient(source string, machines ...*machine) *pageapi.Client {
	client, err := pageapi.NewClientWith(addresses(machines), w.dialer(machines))
	w.must(err)
	client.UseSource(source)
	return client
}

// await repeats a check until it passes, and fails the simulation if that takes longer than the limit.
func (w *world) await(what string, limit time.Duration, check func() error) {
	began := time.Now()
	for {
		err := check()
		if err == nil {
			return
		}
		waited := time.Since(began)
		if waited > limit {
			w.failf("%s: not within %s: %v", what, limit, err)
		}
		w.log.Info("SIM waiting", "for", what, "reason", err)
		time.Sleep(min(time.Second+waited/4, 5*time.Minute))
	}
}

// close stops everything, so that the bubble can tell whether a goroutine has leaked.
func (w *world) close(cancel context.CancelFunc) {
	w.network.Heal()
	w.finishCopy()
	for _, s := range w.sources {
		s.stopClient()
		if s.managed != nil {
			s.managed.close()
		}
	}
	for _, m := range w.machines {
		m.stop()
	}
	cancel()
	for _, s := range w.sources {
		s.operating.Wait()
		if s.managed != nil {
			s.managed.processes.Wait()
		}
		for _, p := range s.servers.all() {
			p.stop()
			if unknown := p.Unknown(); len(unknown) > 0 {
				w.failf("the simulated primary could not answer %q", unknown)
			}
		}
	}
	w.background.Wait()
	time.Sleep(10 * time.Minute) // for the timeouts of connections that nobody waits for
}
