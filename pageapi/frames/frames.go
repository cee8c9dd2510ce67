// Package frames carries requests and answers over one connection, many of them at once, in any order. It does of gRPC what reads of pages need, in a fraction of
// its time.
//
// Both sides begin with Greeting. Then each message follows a header: its length (uint32) and the number of its request (uint64), little endian. A message of a
// client is a request, or gives one up where it is empty. A message of a server is the answer to the request with that number.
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

// Greeting is what both sides say first. HTTP/2 begins with another letter, and is as long, so that a server which knows nothing else is not left waiting for more.
const Greeting = "EVERPAGE PAGES 1\r\n\r\n\r\n\r\n"

const headerLen = 12

// buffered is how many bytes are read or written at once where there are so many.
const buffered = 64 << 10

// past is a deadline that is over.
var past = time.Unix(1, 0)

// ErrOther says that the other side does not know frames.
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
