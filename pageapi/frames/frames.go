// Package frames multiplexes requests and out-of-order responses over one connection. It provides the subset of gRPC
// that page reads need, at a fraction of the cost.
//
// Both sides first send [Greeting]. Each message then has a little-endian header with its length (uint32) and request
// ID (uint64). A client message is a request or, if empty, a cancellation. A server message is the response to the
// request with that ID.
package frames

import (
	"bufio"
	"encoding/binary"
	"errors"
	"fmt"
	"io"
	"net"
	"runtime"
	"sync"
	"time"
)

// Greeting is the handshake that both sides send. It differs from the HTTP/2 preface in its first byte but has the same
// length, so that a server that speaks only HTTP/2 does not wait for more.
const Greeting = "EVERPAGE PAGES 1\r\n\r\n\r\n\r\n"

const headerLen = 12

// buffered is how many bytes are read or written at once where there are so many.
const buffered = 64 << 10

// past is a deadline that is over.
var past = time.Unix(1, 0)

// ErrOther indicates that the peer does not support the frame protocol.
var ErrOther = errors.New("the peer does not support the frame protocol")

// writer sends the messages of several goroutines, in one piece where they come together.
type writer struct {
	mu     sync.Mutex
	to     *bufio.Writer
	unsent bool // to holds messages
	header [headerLen]byte
}

func newWriter(c net.Conn) *writer { return &writer{to: bufio.NewWriterSize(c, buffered)} }

// write sends a message, which may come in parts. Without an error the message may still be lost with the connection. others tells that there may be somebody who is
// about to write, too: then it goes together with theirs, as a call of the system takes longer than all else here.
func (w *writer) write(id uint64, others bool, parts ...[]byte) error {
	if err := w.add(id, parts); err != nil {
		return err
	}
	if others {
		runtime.Gosched()
	}
	return w.flush()
}

// flush sends what was added.
func (w *writer) flush() error {
	w.mu.Lock()
	defer w.mu.Unlock()
	if !w.unsent {
		return nil
	}
	w.unsent = false
	return w.to.Flush()
}

// add leaves it to a later write or flush to send the message, unless there are many bytes.
func (w *writer) add(id uint64, parts [][]byte) error {
	n := 0
	for _, p := range parts {
		n += len(p)
	}
	w.mu.Lock()
	defer w.mu.Unlock()
	w.unsent = true
	binary.LittleEndian.PutUint32(w.header[:], uint32(n))
	binary.LittleEndian.PutUint64(w.header[4:], id)
	_, err := w.to.Write(w.header[:])
	for _, p := range parts {
		if err == nil {
			_, err = w.to.Write(p)
		}
	}
	return err
}

// readHeader reads what comes before a message of at most so many bytes.
func readHeader(r *bufio.Reader, most int) (id uint64, n int, err error) {
	header, err := r.Peek(headerLen)
	if err != nil {
		if errors.Is(err, io.EOF) && len(header) > 0 {
			err = io.ErrUnexpectedEOF
		}
		return 0, 0, err
	}
	length := binary.LittleEndian.Uint32(header)
	id = binary.LittleEndian.Uint64(header[4:])
	if uint64(length) > uint64(most) {
		return 0, 0, fmt.Errorf("message of %d bytes exceeds the limit of %d", length, most)
	}
	_, err = r.Discard(headerLen)
	return id, int(length), err
}
