package sqlproxy

import (
	"bufio"
	"context"
	"crypto/tls"
	"crypto/x509"
	"encoding/binary"
	"errors"
	"fmt"
	"io"
	"net"
	"strings"

	"github.com/jackc/pgx/v5/pgproto3"
	"github.com/xdg-go/scram"
)

// What a startup packet begins with, unless that is a protocol version (pqcomm.h).
const (
	cancelRequestCode = 1234<<16 | 5678
	sslRequestCode    = 1234<<16 | 5679
	gssRequestCode    = 1234<<16 | 5680
)

// maxStartup is MAX_STARTUP_PACKET_LENGTH. It bounds the messages of authentication, too.
const maxStartup = 10_000

// session is a client that has sent its startup packet.
type session struct {
	conn       net.Conn
	to         *pgproto3.Backend
	encrypted  bool
	binding    scram.ChannelBinding // zero unless the connection can be bound to the certificate
	protocol   uint32               // as negotiated
	parameters map[string]string
	named      string // its source, for messages; empty if the endpoint serves only the default one
}

// peekable is a connection whose first bytes can be looked at.
type peekable struct {
	net.Conn
	ahead *bufio.Reader
}

func (c *peekable) Read(b []byte) (int, error) { return c.ahead.Read(b) }

// begin reads a client's first packets, and switches to TLS if it asks for that. It returns no session for a client that
// only cancels a statement, or that leaves without a word, as port scans and health checks do.
func (p *Proxy) begin(ctx context.Context, conn net.Conn) (*session, error) {
	c := &peekable{conn, bufio.NewReader(conn)}
	s := &session{conn: c}
	const handshake = 0x16 // the type of a TLS record: sslnegotiation=direct
	if first, err := c.ahead.Peek(1); err == nil && first[0] == handshake && p.TLS != nil {
		if err := s.encrypt(ctx, p.TLS); err != nil {
			return nil, err
		}
	}
	asked := map[uint32]bool{}
	for {
		code, body, err := readPacket(s.conn)
		switch {
		case errors.Is(err, io.EOF):
			return nil, nil
		case err != nil:
			return nil, err
		case code == cancelRequestCode:
			return nil, p.cancels.forward(ctx, body)
		case code != sslRequestCode && code != gssRequestCode || asked[code]:
			s.to = pgproto3.NewBackend(s.conn, s.conn)
			s.to.SetMaxBodyLen(maxStartup)
			if err := s.negotiate(code, body); err != nil {
				return nil, s.refuse(err)
			}
			return s, nil
		}
		asked[code] = true
		if code == gssRequestCode || p.TLS == nil || s.encrypted {
			_, err = s.conn.Write([]byte{'N'})
		} else if _, err = s.conn.Write([]byte{'S'}); err == nil {
			err = s.encrypt(ctx, p.TLS)
		}
		if err != nil {
			return nil, err
		}
	}
}

// readPacket reads one packet of the startup phase, and nothing beyond it.
func readPacket(r io.Reader) (code uint32, body []byte, err error) {
	var header [8]byte
	if _, err := io.ReadFull(r, header[:]); err != nil {
		return 0, nil, err
	}
	length := binary.BigEndian.Uint32(header[:])
	if length < 8 || length > maxStartup+4 {
		return 0, nil, fmt.Errorf("invalid length of startup packet: %d", length)
	}
	body = make([]byte, length-8)
	_, err = io.ReadFull(r, body)
	return binary.BigEndian.Uint32(header[4:]), body, err
}

// encrypt performs the TLS handshake, and notes the certificate for channel binding.
func (s *session) encrypt(ctx context.Context, config *tls.Config) error {
	config = config.Clone()
	config.SessionTicketsDisabled = true // a resumed session shows no certificate
	if choose := config.GetCertificate; choose != nil {
		config.GetCertificate = func(hello *tls.ClientHelloInfo) (*tls.Certificate, error) {
			c, err := choose(hello)
			if hello.ServerName == endpointServerName {
				c = new(tls.Certificate)
				*c, err = SelfSigned()
			}
			if err != nil || c == nil || len(c.Certificate) == 0 {
				return c, err
			}
			if leaf, err := x509.ParseCertificate(c.Certificate[0]); err == nil {
				// This fails for a signature without a hash function, such as Ed25519. Binding is not offered then.
				s.binding, _ = scram.NewTLSServerEndpointBinding(&tls.ConnectionState{PeerCertificates: []*x509.Certificate{leaf}})
			}
			return c, nil
		}
	}
	secure := tls.Server(s.conn, config)
	s.conn, s.encrypted = secure, true
	return secure.HandshakeContext(ctx)
}

// negotiate reads a startup message. A client that asks for an unknown minor version or for protocol extensions is told
// what it gets instead. Versions 3.0 and 3.2 differ in the length of the cancel key only, which the proxy makes itself.
func (s *session) negotiate(version uint32, body []byte) error {
	if version>>16 != 3 {
		return &refusal{code: codeNotSupported, message: fmt.Sprintf("unsupported frontend protocol %d.%d: server supports 3.0 to 3.2", version>>16, version&0xFFFF)}
	}
	s.protocol = pgproto3.ProtocolVersion30
	if version >= pgproto3.ProtocolVersion32 {
		s.protocol = pgproto3.ProtocolVersion32
	}
	s.parameters = map[string]string{}
	var extensions []string
	for rest := string(body); rest != "\x00"; {
		name, after, _ := strings.Cut(rest, "\x00")
		value, after, terminated := strings.Cut(after, "\x00")
		if name == "" || !terminated {
			return &refusal{code: codeProtocol, message: "invalid startup packet layout: expected terminator as last byte"}
		}
		if rest = after; strings.HasPrefix(name, "_pq_.") {
			extensions = append(extensions, name)
		} else {
			s.parameters[name] = value
		}
	}
	if s.protocol != version || len(extensions) > 0 {
		s.to.Send(&pgproto3.NegotiateProtocolVersion{NewestMinorProtocol: s.protocol, UnrecognizedOptions: extensions})
	}
	return nil
}
