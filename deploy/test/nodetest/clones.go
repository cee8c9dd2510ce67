package nodetest

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"net"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"syscall"
	"time"

	"everpage/cmd/compute/clone"
)

// Clones is a directory of clones of a node's history, and their supervisor.
type Clones struct {
	Dir        string
	Account    *syscall.Credential // of the supervisor; nil: that of this process
	made       bool                // by StartClones: Close removes it
	node       *Node
	through    []string
	supervisor *exec.Cmd
}

// StartClones makes a directory for clones. The caller must Close it. The supervisor runs through a command such as
// setpriv, if one is given.
func StartClones(n *Node, through ...string) (*Clones, error) {
	dir, err := os.MkdirTemp("/tmp", "evc") // a socket's path is short
	if err != nil {
		return nil, err
	}
	c, err := StartClonesAs(nil, dir, n, through...)
	if err != nil {
		return nil, errors.Join(err, os.RemoveAll(dir))
	}
	c.made = true
	return c, nil
}

// StartClonesIn has clones in a directory that exists, and stays.
func StartClonesIn(dir string, n *Node) (*Clones, error) { return StartClonesAs(nil, dir, n) }

// StartClonesAs is StartClonesIn for a directory of another account.
func StartClonesAs(account *syscall.Credential, dir string, n *Node, through ...string) (*Clones, error) {
	if os.Geteuid() != 0 { // an ordinary user has one account for nodes and clones
		if err := os.Setenv("EVERPAGE_ALLOW_NODE_ACCOUNT", "true"); err != nil {
			return nil, err
		}
	}
	c := &Clones{Dir: dir, Account: account, node: n, through: through}
	return c, errors.Join(os.Chmod(dir, 0o711), c.Supervise())
}

// Processes are the process ids of a clone's mount and server, 0 for none.
func (c *Clones) Processes(name string) (mount, server int, err error) {
	var p struct{ Mount, Server struct{ PID int } }
	b, err := os.ReadFile(filepath.Join(c.Dir, name, "processes.json"))
	if err == nil {
		err = json.Unmarshal(b, &p)
	}
	return p.Mount.PID, p.Server.PID, err
}

// Supervise starts a supervisor, and returns when it answers. Commands would start another one before.
func (c *Clones) Supervise() error {
	log, err := os.OpenFile(filepath.Join(c.Dir, "supervisor.log"), os.O_CREATE|os.O_APPEND|os.O_WRONLY, 0o600)
	if err != nil {
		return err
	}
	defer log.Close()
	line := slices.Concat(c.through, []string{c.node.commandBinary(), "clone", "supervise", "--clones", c.Dir})
	c.supervisor = exec.Command(line[0], line[1:]...)
	c.supervisor.Stderr = log
	c.supervisor.SysProcAttr = &syscall.SysProcAttr{Credential: c.Account}
	if err := c.supervisor.Start(); err != nil {
		return err
	}
	return listens("unix", filepath.Join(c.Dir, "supervisor.sock"))
}

// SupervisorPid returns the process ID of the supervisor.
func (c *Clones) SupervisorPid() int { return c.supervisor.Process.Pid }

// KillSupervisor kills the supervisor. The clones go on.
func (c *Clones) KillSupervisor() error {
	err := c.supervisor.Process.Kill()
	_ = c.supervisor.Wait() // it says that it was killed
	return err
}

// Create makes a clone and starts it.
func (c *Clones) Create(ctx context.Context, args ...string) (s clone.State, err error) {
	return s, c.node.JSON(ctx, &s, append([]string{"clone", "create", "--clones", c.Dir}, args...)...)
}

// Restart stops a clone's server as its users would, and starts it again.
func (c *Clones) Restart(ctx context.Context, name string) error {
	for _, verb := range []string{"stop", "start"} {
		if r := c.node.Run(ctx, "clone", verb, name, "--clones", c.Dir); r.Code != 0 {
			return fmt.Errorf("clone %s %s: %s", verb, name, r.Stderr)
		}
	}
	return nil
}

// ServeSQL has ordinary clients ask the node's past at an address, until stop is called.
func (c *Clones) ServeSQL(address string, args ...string) (stop func() error, err error) {
	proxy := exec.Command(c.node.commandBinary(), append([]string{"sql", "--listen", address, "--clones", c.Dir, "--server", c.node.Address()}, args...)...)
	proxy.Stderr = os.Stderr
	if err := proxy.Start(); err != nil {
		return nil, err
	}
	stop = func() error { return errors.Join(proxy.Process.Signal(syscall.SIGTERM), proxy.Wait()) }
	if err := listens("tcp", address); err != nil {
		return nil, errors.Join(err, stop())
	}
	return stop, nil
}

// listens waits until somebody does at an address.
func listens(network, address string) error {
	for end := time.Now().Add(closeWait); ; time.Sleep(5 * time.Millisecond) {
		conn, err := net.Dial(network, address)
		if err == nil {
			return conn.Close()
		}
		if time.Now().After(end) {
			return fmt.Errorf("nobody listens: %w", err)
		}
	}
}

// List tells how all clones do.
func (c *Clones) List(ctx context.Context) (list []clone.State, err error) {
	return list, c.node.JSON(ctx, &list, "clone", "list", "--clones", c.Dir)
}

// closeWait bounds how long clones may take to end.
const closeWait = time.Minute

// Close removes all clones and ends the supervisor.
func (c *Clones) Close() error {
	ctx, cancel := context.WithTimeout(context.Background(), closeWait) // whatever ended is tidied up after
	defer cancel()
	list, err := c.List(ctx)
	errs := []error{err}
	for _, s := range list {
		r := c.node.Run(ctx, "clone", "rm", s.Name, "--clones", c.Dir)
		if r.Code != 0 && s.Kind() == clone.KindStandby { // it may have become the primary; earlier releases lack the flag
			r = c.node.Run(ctx, "clone", "rm", s.Name, "--clones", c.Dir, "--force")
		}
		if r.Code != 0 {
			errs = append(errs, fmt.Errorf("clone rm %s: %s", s.Name, r.Stderr))
		}
	}
	errs = append(errs, c.supervisor.Process.Signal(syscall.SIGTERM), c.supervisor.Wait())
	if c.made {
		errs = append(errs, os.RemoveAll(c.Dir))
	}
	return errors.Join(errs...)
}
