package clone

import (
	"bufio"
	"bytes"
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"net"
	"net/http"
	"os"
	"path/filepath"
	"sync"
	"sync/atomic"
	"syscall"
	"time"

	"everpage/cmd/compute/postmaster"
	"everpage/wal/process"
)

// Client talks to the supervisor of a home, and starts it if there is none.
type Client struct {
	// Warnings is told of the first clone that starts without full isolation, and of each unrequested copy. It is
	// standard error at first.
	Warnings io.Writer

	warned, warnedOfNetwork     sync.Once
	notedPartial, notedComplete sync.Once
	copying                     atomic.Int64 // the size of the copies that are being written

	home    Home
	program string
	http    http.Client
}

// supervisorError is an error with which the supervisor has responded.
type supervisorError string

func (e supervisorError) Error() string { return string(e) }

// NewClient makes a client. program is this binary, which is the supervisor, too.
func NewClient(home Home, program string) *Client {
	c := &Client{Warnings: os.Stderr, home: home, program: program}
	c.http.Transport = &http.Transport{
		DisableKeepAlives: true,
		DialContext: func(ctx context.Context, _, _ string) (net.Conn, error) {
			return c.dial(ctx)
		},
	}
	return c
}

// supervisorPatience bounds the start of a supervisor.
const supervisorPatience = 10 * time.Second

// dial connects to the supervisor.
func (c *Client) dial(ctx context.Context) (net.Conn, error) {
	var d net.Dialer
	conn, err := d.DialContext(ctx, "unix", c.home.control())
	if err == nil || errors.Is(err, os.ErrPermission) {
		return conn, err
	}
	if err := c.home.make(); err != nil {
		return nil, err
	}
	path := filepath.Join(string(c.home), "supervisor.log")
	log, err := openLog(path)
	if err != nil {
		return nil, err
	}
	defer log.Close()
	ctx, cancel := context.WithTimeout(ctx, supervisorPatience)
	defer cancel()
	ended := make(chan error, 1)
	ended <- nil
	for {
		if conn, err := d.DialContext(ctx, "unix", c.home.control()); err == nil {
			return conn, nil
		}
		select {
		case <-ctx.Done():
			return nil, fmt.Errorf("the clone supervisor did not start within %s: %s", supervisorPatience, postmaster.LastLines(path))
		case <-ended: // none was started yet, or one gave way to another that is just ending
			cmd := command(log, c.program, "clone", "supervise", "--until-idle", "--clones", string(c.home))
			if err := cmd.Start(); err != nil {
				return nil, err
			}
			go func() { ended <- cmd.Wait() }() // it goes on without us
		case <-time.After(process.ReadyPoll):
		}
	}
}

func (c *Client) call(ctx context.Context, method, path string, body []byte) ([]State, error) {
	req, err := http.NewRequestWithContext(ctx, method, "http://supervisor"+path, bytes.NewReader(body))
	if err != nil {
		return nil, err
	}
	resp, err := c.http.Do(req)
	if err != nil {
		if ctx.Err() != nil {
			return nil, context.Cause(ctx)
		}
		return nil, fmt.Errorf("could not reach the clone supervisor in %s: %w", c.home, err)
	}
	defer resp.Body.Close()
	var a answer
	if err := json.NewDecoder(resp.Body).Decode(&a); err != nil {
		return nil, fmt.Errorf("invalid response from the clone supervisor in %s (%s): %w", c.home, resp.Status, err)
	}
	switch {
	case a.NotFound != "":
		return nil, &NotFoundError{a.NotFound}
	case a.Error != "":
		return nil, supervisorError(a.Error)
	}
	return a.Clones, nil
}

func (c *Client) one(ctx context.Context, name string, v verb) (State, error) {
	if err := CheckName(name); err != nil {
		return State{}, err
	}
	list, err := c.call(ctx, http.MethodPost, "/clones/"+name+"/"+string(v), nil)
	if err != nil || len(list) != 1 {
		return State{}, err
	}
	return list[0], nil
}

// List tells how all clones do.
func (c *Client) List(ctx context.Context) ([]State, error) {
	return c.call(ctx, http.MethodGet, "/clones", nil)
}

// Start starts a clone, and returns when it accepts connections.
func (c *Client) Start(ctx context.Context, name string) (State, error) {
	s, err := c.one(ctx, name, start)
	if err == nil && len(s.NotIsolated) > 0 {
		c.warned.Do(func() { fmt.Fprintln(c.Warnings, "warning:", s.IsolationWarning()) })
	}
	return s, err
}

// Allow lets the server of a clone that is not running use more paths. It first replaces an outdated supervisor, also
// if there are none.
func (c *Client) Allow(ctx context.Context, name string, paths Allowed) error {
	paths, err := paths.checked(c.home)
	if err := cmp.Or(err, CheckName(name)); err != nil {
		return err
	}
	if err := c.replaceOutdated(ctx); err != nil || len(paths.Read)+len(paths.Write) == 0 {
		return err
	}
	body, err := json.Marshal(paths)
	if err == nil {
		_, err = c.call(ctx, http.MethodPost, "/clones/"+name+"/"+string(allow), body)
	}
	return err
}

// StartNew is Start for a clone that Create has just returned, and brings made up to date. One that does not start is removed: whoever asks again wants the name.
func (c *Client) StartNew(ctx context.Context, made *Clone) (State, error) {
	var warming sync.WaitGroup
	starting, done := context.WithCancel(ctx)
	if made.Mounted {
		warming.Go(func() { made.warm(starting, c.home) })
	}
	s, err := c.Start(ctx, made.Name)
	done()
	warming.Wait()
	if err != nil {
		return s, errors.Join(err, c.Remove(context.WithoutCancel(ctx), made.Name))
	}
	*made = *s.Clone
	return s, nil
}

// replaceOutdated ends a supervisor of an earlier release, which might not isolate a new clone, or not know its format.
// The clones go on, and the next call starts a new supervisor.
func (c *Client) replaceOutdated(ctx context.Context) error {
	conn, err := c.dial(ctx)
	if err != nil {
		return err
	}
	defer conn.Close()
	defer context.AfterFunc(ctx, func() { conn.Close() })()
	if _, err := fmt.Fprint(conn, "GET /protocol HTTP/1.0\r\n\r\n"); err != nil {
		return nil // it is ending already
	}
	resp, err := http.ReadResponse(bufio.NewReader(conn), nil)
	if err != nil {
		return context.Cause(ctx)
	}
	defer resp.Body.Close()
	var a answer
	if json.NewDecoder(resp.Body).Decode(&a) == nil && a.Protocol >= protocol {
		return nil
	}
	old, err := peerOf(conn.(*net.UnixConn))
	if err != nil {
		return fmt.Errorf("could not replace the clone supervisor in %s, which runs an earlier release: %w; restart it manually", c.home, err)
	}
	old.Signal(syscall.SIGTERM)
	return old.Wait(ctx)
}

// Stop stops a clone. What was written to it stays.
func (c *Client) Stop(ctx context.Context, name string) (State, error) { return c.one(ctx, name, stop) }

// Hydrate has a clone fetch all of its pages while it runs. It returns when that has begun: List tells how far it is.
func (c *Client) Hydrate(ctx context.Context, name string) (State, error) {
	return c.one(ctx, name, hydrate)
}

// Keep has a clone stay until it is removed, whoever uses it. Sessions that begin later don't share it any more.
func (c *Client) Keep(ctx context.Context, name string) (State, error) { return c.one(ctx, name, keep) }

// Remove stops a clone and deletes all of it, also one that was not finished. It refuses a clone that nodes follow as
// their primary.
func (c *Client) Remove(ctx context.Context, name string) error {
	if err := CheckName(name); err != nil {
		return err
	}
	if err := c.home.checkNotFollowed(name); err != nil {
		return err
	}
	return c.ForceRemove(ctx, name)
}

// ForceRemove is Remove even for a clone that nodes follow.
func (c *Client) ForceRemove(ctx context.Context, name string) error {
	if err := CheckName(name); err != nil {
		return err
	}
	_, err := c.home.Get(name)
	if errors.Is(err, errUnfinished) {
		return c.home.removeUnfinished(ctx, name)
	}
	if _, missing := errors.AsType[*NotFoundError](err); missing {
		return err
	}
	_, err = c.one(ctx, name, remove)
	return err
}
