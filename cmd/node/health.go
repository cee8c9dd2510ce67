package node

import (
	"crypto/tls"

	"everpage/chunk"
	"everpage/cluster/pki"
	"everpage/cmd/node/follow"
	"everpage/cmd/values"
)

// Running is a node that answers.
type Running struct {
	follower *follow.Follower
	store    *chunk.Store
	own      func() *pki.Credentials
}

// Certificate is what the node shows to a client now. It is nil in a cluster without certificates.
func (r Running) Certificate(hello *tls.ClientHelloInfo) (*tls.Certificate, error) {
	own := r.own()
	if own == nil {
		return nil, nil
	}
	return own.Server().GetCertificate(hello)
}

// Health says in one line how the node is. It takes the locks that reads and ingest need, so it doesn't return in a node that hangs.
func (r Running) Health() string {
	s, stats := r.follower.Status(), r.store.Stats()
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
