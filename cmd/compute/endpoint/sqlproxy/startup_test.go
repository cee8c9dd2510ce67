package sqlproxy

import (
	"bytes"
	"encoding/binary"
	"fmt"
	"io"
	"net"
	"strings"
	"testing"

	"github.com/jackc/pgx/v5/pgproto3"

	"everpage/cmd/compute/endpoint/rights"
	"everpage/wal/pg"
)

// recorded is a connection whose client has sent all that it ever will.
type recorded struct {
	net.Conn
	in     io.Reader
	out    bytes.Buffer
	remote string
	closed bool
}

func (c *recorded) Read(b []byte) (int, error)  { return c.in.Read(b) }
func (c *recorded) Write(b []byte) (int, error) { return c.out.Write(b) }
func (c *recorded) Close() error                { c.closed = true; return nil }
func (c *recorded) RemoteAddr() net.Addr        { return &net.TCPAddr{IP: net.ParseIP(c.remote)} }

func packet(code uint32, body string) []byte {
	return append(binary.BigEndian.AppendUint32(binary.BigEndian.AppendUint32(nil, uint32(8+len(body))), code), body...)
}

func TestProtocolVersions(t *testing.T) {
	const user = "user\x00r\x00"
	for _, c := range []struct {
		version    uint32
		body, want string
	}{
		{3 << 16, user + "\x00", ""},
		{3<<16 | 1, user + "\x00", "3.0 []"},
		{3<<16 | 2, user + "\x00", ""},
		{3<<16 | 3, user + "\x00", "3.2 []"},
		{3<<16 | 9999, user + "_pq_.a\x00\x00\x00", "3.2 [_pq_.a]"},
		{3 << 16, "_pq_.a\x001\x00" + user + "\x00", "3.0 [_pq_.a]"},
		{2 << 16, user + "\x00", codeNotSupported},
		{4 << 16, user + "\x00", codeNotSupported},
		{3 << 16, user, codeProtocol},
		{3 << 16, user + "\x00x", codeProtocol},
	} {
		conn := &recorded{in: bytes.NewReader(packet(c.version, c.body))}
		if s, _ := new(Proxy).begin(t.Context(), conn); s != nil {
			if err := s.to.Flush(); err != nil || len(s.parameters) != 1 {
				t.Errorf("%q: parameters %q, error: %v", c.body, s.parameters, err)
			}
		}
		got := ""
		switch m, _ := pgproto3.NewFrontend(&conn.out, nil).Receive(); m := m.(type) {
		case *pgproto3.NegotiateProtocolVersion:
			got = fmt.Sprintf("%d.%d %v", m.NewestMinorProtocol>>16, m.NewestMinorProtocol&0xFFFF, m.UnrecognizedOptions)
		case *pgproto3.ErrorResponse:
			got = m.Code
		}
		if got != c.want {
			t.Errorf("version %x with %q: answer %q, want %q", c.version, c.body, got, c.want)
		}
	}
}

// Whatever a client sends, the server of the moment is asked for the role and the database that were checked.
func FuzzStartup(f *testing.F) {
	f.Add(packet(3<<16, "user\x00app\x00database\x00shop@1h_ago\x00\x00"))
	f.Add(append(packet(sslRequestCode, ""), packet(3<<16|2, "user\x00a\x00user\x00b\x00options\x00-c everpage.at=x\\ y --a-b=c\x00replication\x00F\x00\x00")...))
	f.Add(packet(3<<16|3, "user\x00"+strings.Repeat("u", 70)+"\x00_pq_.x\x00\x00replication\x00database\x00\x00"))
	f.Add(packet(cancelRequestCode, "12345678"))
	f.Add(append(packet(gssRequestCode, ""), packet(gssRequestCode, "")...))
	f.Fuzz(func(t *testing.T, sent []byte) {
		s, _ := new(Proxy).begin(t.Context(), &recorded{in: bytes.NewReader(sent)})
		if s == nil {
			return
		}
		want, err := parseWanted(s.parameters)
		if err != nil {
			return
		}
		b, err := (&pgproto3.StartupMessage{ProtocolVersion: pgproto3.ProtocolVersion30, Parameters: want.forwarded(s.parameters)}).Encode(nil)
		var got pgproto3.StartupMessage
		if err != nil || got.Decode(b[4:]) != nil {
			t.Fatalf("the forwarded packet %q is invalid: %v", b, err)
		}
		_, replication := got.Parameters["replication"]
		if got.Parameters["user"] != want.user || got.Parameters["database"] != want.database || replication ||
			want.database == "" || max(len(want.user), len(want.database)) > 63 {
			t.Errorf("checked %+v, forwarded %q", want, got.Parameters)
		}
	})
}

func TestSessionsOfOneRoleLeaveRoom(t *testing.T) {
	var counts sessionCounts
	for role, want := range []int{500, 250, 125} {
		got := 0
		for ; ; got++ {
			if _, err := counts.enter(defaultSource, rights.Role{Oid: pg.Oid(role)}); err != nil {
				break
			}
		}
		if got != want {
			t.Errorf("role %d got %d sessions, want %d", role, got, want)
		}
	}
}

func TestSilentConnectionsDisplaceTheirOwn(t *testing.T) {
	var s strangers
	other, first := &recorded{remote: "192.0.2.1"}, &recorded{remote: "192.0.2.2"}
	s.add(other)
	s.add(first)
	for range maxStrangers {
		s.add(&recorded{remote: "192.0.2.2"})
	}
	if other.closed || !first.closed || len(s.list) != maxStrangers {
		t.Errorf("closed: the other address's %t, the oldest own one %t; %d are open", other.closed, first.closed, len(s.list))
	}
}

func TestFramer(t *testing.T) {
	stream := []byte("Z\x00\x00\x00\x05In\x00\x00\x00\x04")
	for split := range len(stream) {
		f := &framer{to: io.Discard}
		f.Write(stream[:split])
		if want := split == 0 || split == 6; f.between() != want {
			t.Errorf("after %d bytes: between messages is %t", split, !want)
		}
		if f.Write(stream[split:]); !f.between() {
			t.Errorf("split at %d: the end is not between messages", split)
		}
	}
}
