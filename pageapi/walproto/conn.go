package walproto

import (
	"bufio"
	"context"
	"encoding/binary"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"net"
	"slices"
	"sync/atomic"
	"time"

	"everpage/wal/pg"
	"everpage/wal/retry"
)

// Kind is the type of a frame.
type Kind byte

// The kinds of frames.
const (
	KindMessage  Kind = 'm' // the payload is a Message in JSON
	KindWAL      Kind = 'w' // the payload is WAL from the LSN on, and more of its batch follows
	KindBatchEnd Kind = 'e' // like KindWAL, and the node must acknowledge it
	KindAck      Kind = 'a' // the node has all records up to the LSN on its disk
)

const (
	headerSize = 1 + 8 + 4 // the kind, an LSN, and the length of the payload
	maxPayload = 32 << 20  // configuration files are the largest
	readBuffer = 32 << 10
)

// Frame is a unit of the protocol.
type Frame struct {
	Kind    Kind
	LSN     pg.LSN
	WAL     []byte // valid until the next Receive
	Message Message
}

// Conn is one side of a connection. One goroutine may receive while any number send.
type Conn struct {
	conn    net.Conn
	reader  *bufio.Reader
	payload []byte
	silence atomic.Int32 // heartbeats since the last frame

	sending retry.Mutex
	frame   []byte // guarded by sending
}

func newConn(c net.Conn) *Conn { return &Conn{conn: c, reader: bufio.NewReaderSize(c, readBuffer)} }

// Greet begins the sender's side.
func Greet(c net.Conn, hello Hello) (*Conn, error) {
	if _, err := io.WriteString(c, Greeting); err != nil {
		return nil, err
	}
	conn := newConn(c)
	return conn, conn.Send(Message{Hello: &hello})
}

// Accept begins the node's side.
func Accept(c net.Conn) (*Conn, *Hello, error) {
	conn := newConn(c)
	greeting := make([]byte, len(Greeting))
	if _, err := io.ReadFull(conn.reader, greeting); err != nil {
		return nil, nil, err
	}
	if string(greeting) != Greeting {
		return nil, nil, fmt.Errorf("unknown protocol %q", greeting)
	}
	frame, err := conn.Receive()
	if err != nil {
		return nil, nil, err
	}
	if frame.Message.Hello == nil {
		return nil, nil, errors.New("the sender of WAL has not introduced itself")
	}
	return conn, frame.Message.Hello, nil
}

// Refuse tells the sender why a connection ends, if that is still possible.
func Refuse(c net.Conn, r Refusal) {
	_ = c.SetWriteDeadline(time.Now().Add(Heartbeat)) // then the write fails too
	_ = (&Conn{conn: c}).Send(Message{Refusal: &r})   // the sender connects again
}

// Close ends the connection, and with it all calls that wait.
func (c *Conn) Close() { _ = c.conn.Close() } // nothing depends on what is still buffered

// Send sends a message.
func (c *Conn) Send(m Message) error {
	payload, err := json.Marshal(m)
	if err != nil {
		return err
	}
	return c.SendFrame(KindMessage, 0, payload)
}

// SendFrame sends a frame with one write.
func (c *Conn) SendFrame(kind Kind, lsn pg.LSN, payload []byte) error {
	c.sending.Lock()
	defer c.sending.Unlock()
	c.frame = append(c.frame[:0], byte(kind))
	c.frame = binary.BigEndian.AppendUint64(c.frame, uint64(lsn))
	c.frame = binary.BigEndian.AppendUint32(c.frame, uint32(len(payload)))
	c.frame = append(c.frame, payload...)
	_, err := c.conn.Write(c.frame)
	return err
}

// Receive returns the next frame.
func (c *Conn) Receive() (Frame, error) {
	var header [headerSize]byte
	if _, err := io.ReadFull(c.reader, header[:]); err != nil {
		return Frame{}, err
	}
	frame := Frame{Kind: Kind(header[0]), LSN: pg.LSN(binary.BigEndian.Uint64(header[1:]))}
	length := binary.BigEndian.Uint32(header[9:])
	if length > maxPayload {
		return Frame{}, fmt.Errorf("a frame of %d bytes exceeds the limit", length)
	}
	c.payload = slices.Grow(c.payload[:0], int(length))[:length]
	if _, err := io.ReadFull(c.reader, c.payload); err != nil {
		return Frame{}, err
	}
	c.silence.Store(0)
	switch frame.Kind {
	case KindMessage:
		err := json.Unmarshal(c.payload, &frame.Message)
		return frame, err
	case KindWAL, KindBatchEnd:
		frame.WAL = c.payload
	case KindAck:
	default:
		return Frame{}, fmt.Errorf("unknown kind of frame %q", frame.Kind)
	}
	return frame, nil
}

// ErrSilent indicates that the other side has missed too many heartbeats.
var ErrSilent = errors.New("the connection is silent")

// Watch returns when ctx ends or the other side falls silent, and closes the connection. It counts heartbeats instead of
// time, so that a process that was stopped does not blame the other side.
func (c *Conn) Watch(ctx context.Context) error {
	defer c.Close()
	for retry.Sleep(ctx, retry.UntilTick(Heartbeat)) == nil {
		if c.silence.Add(1) > Patience {
			return ErrSilent
		}
	}
	return context.Cause(ctx)
}
