package node

import (
	"crypto/tls"
	"fmt"
	"strings"

	"everpage/backup"
	"everpage/cluster/pki"
	"everpage/cmd/internal/values"
	"everpage/cmd/node/internal/duty"
	"everpage/cmd/node/internal/rpc"
)

// Running is a handle to a running node. [Run] passes it to its callback.
type Running struct {
	home *rpc.Services // of the default source
	own  func() *pki.Credentials

	leftOut []string     // see Recovered.Others
	root    *backup.Root // see Recovered.Root
	stopped uint32       // see Recovered.Stopped
}

// Certificate returns the node's current server certificate, or nil in a cluster without certificates. It can be used
// as [tls.Config.GetCertificate].
func (r Running) Certificate(hello *tls.ClientHelloInfo) (*tls.Certificate, error) {
	own := r.own()
	if own == nil {
		return nil, nil
	}
	return own.Server().GetCertificate(hello)
}

// Report records how a task beside the node is going. Doctor shows a failure with its remedy, until nil is reported.
func (r Running) Report(task string, failure error, remedy string) {
	r.home.Parts().Duties.Report(duty.Node, task, duty.WithRemedy(failure, remedy))
}

// Health returns a one-line summary of the node's state. It takes locks that reads and ingest need, so it blocks if the
// node hangs, and can drive a watchdog. It takes only those of the default source, so that another source that hangs
// does not get the node restarted.
func (r Running) Health() string {
	home := r.home.Parts()
	text, named := defaultHealth(home), home.Server.Hosted()[1:]
	if len(named) == 0 {
		return text
	}
	var stopped []string
	running := 0
	for _, h := range named {
		if h.Services != nil {
			running++
		} else if h.Failure != nil {
			stopped = append(stopped, h.Name)
		}
	}
	others := fmt.Sprintf("%d of %d named sources running", running, len(named))
	if len(stopped) > 0 {
		others += "; stopped: " + strings.Join(stopped, ", ")
	}
	if !home.Cluster.State().InUse() {
		return others
	}
	return "default: " + text + "; " + others
}

func defaultHealth(home rpc.Options) string {
	s, stats := home.Follower.Status(), home.Store.Stats()
	text := s.State
	if s.Message != "" {
		text += ": " + s.Message
	}
	if s.Readable > 0 {
		text += "; readable up to " + s.Readable.String()
	}
	if s.Readable > 0 && s.PrimaryEnd > s.Readable {
		text += ", " + values.Size(uint64(s.PrimaryEnd-s.Readable)) + " behind"
	}
	if stats.WriteErr != nil {
		text += "; could not write to the page store: " + stats.WriteErr.Error()
	}
	return text
}
