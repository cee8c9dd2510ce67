//go:build linux

package sandbox

import (
	"encoding/json"
	"fmt"
	"net"
	"os"
	"runtime"
	"slices"
	"strings"
	"sync"

	"golang.org/x/sys/unix"
)

// watcher is the helper's side of a Supply. One goroutine sends needs and another receives the responses, so a large
// file delays only the processes that need it.
type watcher struct {
	watched  []string
	supplier net.Conn
	calls    callListener

	mu      sync.Mutex
	waiting map[uint64]call // by ID
}

// connect reaches the supplier, whose socket is not visible in the sandbox.
func (s *Supply) connect() (*watcher, error) {
	conn, err := net.Dial("unix", s.Socket)
	if err != nil {
		return nil, fmt.Errorf("the command that supplies the server's files has ended: %w", err)
	}
	return &watcher{watched: s.Watched, supplier: conn, waiting: map[uint64]call{}}, nil
}

// start watches the processes that the calling thread starts from now on. If the machine does not allow that, it waits
// for all files instead. What is sent to signals must reach the server.
func (w *watcher) start(signals chan<- os.Signal) (err error) {
	w.calls, err = installFilter(pathFilter())
	if err != nil {
		return w.awaitAll(err.Error())
	}
	runtime.GOMAXPROCS(3) // for these goroutines and the caller, or each would wait while another is in a system call
	go func() {
		err := w.sendNeeds()
		fmt.Fprintln(os.Stderr, "FATAL:  cannot watch the server's system calls:", err)
		w.supplier.Close()
		signals <- unix.SIGKILL // it could not shut down, with its calls suspended
	}()
	go func() {
		err := w.receiveResponses()
		fmt.Fprintln(os.Stderr, "FATAL:  the server's files are no longer supplied:", err)
		signals <- unix.SIGQUIT
		w.abandon()
	}()
	return nil
}

func (w *watcher) awaitAll(why string) error {
	if err := json.NewEncoder(w.supplier).Encode(Need{Kind: NeedAll, Why: why}); err != nil {
		return err
	}
	var id uint64
	if err := json.NewDecoder(w.supplier).Decode(&id); err != nil {
		return fmt.Errorf("its files were not supplied: %w", err)
	}
	return nil
}

// sendNeeds handles each suspended call, until an error.
func (w *watcher) sendNeeds() error {
	for {
		c, err := w.calls.next()
		if err != nil {
			return err
		}
		if need, ok := w.needOf(c); ok {
			w.send(c, need)
			continue
		}
		if err := w.calls.resume(c); err != nil {
			return err
		}
	}
}

// needOf returns what a call has to wait for, if anything.
func (w *watcher) needOf(c call) (Need, bool) {
	path, err := c.path()
	switch {
	case err != nil:
		return Need{ID: c.id, Kind: NeedAll, Why: err.Error()}, true
	case !slices.ContainsFunc(w.watched, func(part string) bool { return strings.Contains(path, part) }):
		return Need{}, false
	case c.lists():
		return Need{ID: c.id, Kind: NeedListing, Path: path}, true
	}
	return Need{ID: c.id, Kind: NeedFile, Path: path}, true
}

func (w *watcher) send(c call, need Need) {
	w.mu.Lock()
	w.waiting[c.id] = c
	w.mu.Unlock()
	if err := json.NewEncoder(w.supplier).Encode(need); err != nil {
		w.abandon()
	}
}

// receiveResponses resumes the calls whose files have been supplied, until an error.
func (w *watcher) receiveResponses() error {
	responses := json.NewDecoder(w.supplier)
	for {
		var id uint64
		if err := responses.Decode(&id); err != nil {
			return err
		}
		w.mu.Lock()
		delete(w.waiting, id)
		w.mu.Unlock()
		if err := w.calls.resume(call{id: id}); err != nil {
			return err
		}
	}
}

// abandon kills the processes that wait for files. It closes the connection first, so every later send ends here too.
func (w *watcher) abandon() {
	w.supplier.Close()
	w.mu.Lock()
	defer w.mu.Unlock()
	for _, c := range w.waiting {
		w.calls.kill(c)
	}
	clear(w.waiting)
}
