package sqlproxy

import (
	"context"
	"crypto/rand"
	"crypto/tls"
	"io"
	"net"
	"time"

	"github.com/jackc/pgx/v5/pgproto3"
	"github.com/xdg-go/scram"
)

// Gateway puts password authentication in front of a server that asks this process for none.
type Gateway struct {
	Password string
	// Dial connects to the server. It is called only for an authenticated client.
	Dial func(context.Context) (net.Conn, error)
}

// Serve authenticates a client with SCRAM, and relays its session until that or ctx ends. It offers TLS with a
// self-signed certificate and channel binding, and ignores cancel requests.
func (g Gateway) Serve(ctx context.Context, conn net.Conn) error {
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	context.AfterFunc(ctx, func() { conn.Close() })
	timeout := time.AfterFunc(time.Minute, cancel)
	defer timeout.Stop()
	var p Proxy
	p.TLS = &tls.Config{GetCertificate: func(*tls.ClientHelloInfo) (*tls.Certificate, error) {
		c, err := SelfSigned()
		return &c, err
	}}
	s, err := p.begin(ctx, conn)
	if s == nil {
		return err
	}
	secret, err := scram.SHA256.NewClient("", g.Password, "")
	if err != nil {
		return err
	}
	stored, err := secret.GetStoredCredentialsWithError(scram.KeyFactors{Salt: rand.Text(), Iters: 4096})
	if err == nil {
		err = s.scram(stored)
	}
	if err != nil {
		return s.refuse(err)
	}
	timeout.Stop()
	server, err := g.Dial(ctx)
	if err != nil {
		return s.refuse(&refusal{code: codeNoServer, message: err.Error()})
	}
	context.AfterFunc(ctx, func() { server.Close() })
	if err := s.to.Flush(); err != nil {
		return err
	}
	startup := pgproto3.NewFrontend(server, server)
	startup.Send(&pgproto3.StartupMessage{ProtocolVersion: pgproto3.ProtocolVersion30, Parameters: s.parameters})
	if err := startup.Flush(); err != nil {
		return err
	}
	go func() {
		defer cancel()
		_, _ = io.Copy(server, s.conn)
	}()
	client := s.conn
	if !s.encrypted {
		client = conn // allows splice(2)
	}
	_, err = io.Copy(client, server)
	return err
}
