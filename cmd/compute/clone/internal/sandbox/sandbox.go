// Package sandbox runs a server so that it sees only a list of paths and its own processes.
//
// The program starts itself again as a helper (see Main). With namespaces the helper builds a new root, becomes the
// init process of a PID namespace and starts the server. Without them it restricts itself with seccomp and with
// Landlock, as far as the kernel allows, and is replaced by the server, unless it has to stay for a Supply.
//
// With namespaces, /tmp (1 GB) and /dev/shm are private, in memory, and empty at each start. "pg_ctl" reaches such a
// server on Linux 5.5 or later. Forbidding symbolic links in the socket directory needs the Landlock of Linux 5.19.
package sandbox

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"os"
	"os/exec"
	"slices"
	"time"
)

// Spec describes a server and what it may see. Paths are absolute. Those that do not exist are ignored.
type Spec struct {
	Args     []string // the program's path comes first
	Env      []string
	UID, GID int // of the server, if root starts it

	Read  []string
	Write []string
	Hide  []string // below paths of Read and Write; needs namespaces
	// Sockets is the directory of Write in which clients find the server. It cannot create symbolic links there, which
	// would lead them to other servers.
	Sockets string
	// Rename shows a path of Read or Write under another name. It needs namespaces.
	Rename map[string]string
	// Links are symbolic links to create, with their targets. They need namespaces.
	Links map[string]string

	Network  bool // the machine's network, instead of a loopback interface of its own, or none without namespaces
	Abstract bool // with Network: abstract Unix sockets of other processes

	Supply *Supply // nil if all of the server's files exist
}

// UnavailableError says why this machine or account cannot create the namespaces.
type UnavailableError struct{ Why string }

func (e *UnavailableError) Error() string { return e.Why }

// Process is a sandbox that is set up. The server starts at Release. If the caller dies before that, the process ends.
type Process struct {
	// Cmd ends with the server's exit status, and the server ends with it. Signals to it reach the server.
	Cmd *exec.Cmd
	// NotIsolated lists what the server can still reach, other than what the Spec allows.
	NotIsolated []string

	control *os.File
}

// request is what the helper reads from its control socket. It answers with a report, and then waits for one byte.
type request struct {
	Spec
	Namespaces bool
	PID        int // of the helper, as seen from outside
}

type report struct {
	Error       string
	Unavailable bool
}

// command is how the helper's command line begins.
var command = []string{"everpage", "clone", "sandbox"}

func (p *Process) setUp(ctx context.Context, r request) error {
	defer context.AfterFunc(ctx, func() { _ = p.control.SetDeadline(time.Now()) })()
	b, err := json.Marshal(r) // without a newline, which would be taken for the release
	if err == nil {
		_, err = p.control.Write(b)
	}
	var answer report
	if err == nil {
		err = json.NewDecoder(p.control).Decode(&answer)
	}
	switch {
	case ctx.Err() != nil:
		return context.Cause(ctx)
	case err != nil:
		return fmt.Errorf("the sandbox exited during setup: %w", err)
	case answer.Unavailable:
		return &UnavailableError{answer.Error}
	case answer.Error != "":
		return fmt.Errorf("cannot set up the sandbox: %s", answer.Error)
	}
	return nil
}

// Release starts the server. The caller waits for Cmd.
func (p *Process) Release() error {
	_, err := p.control.Write([]byte{1})
	return errors.Join(err, p.control.Close())
}

// Cancel ends a sandbox that was not released.
func (p *Process) Cancel() {
	p.control.Close()
	_ = p.Cmd.Process.Kill()
	go func() { _ = p.Cmd.Wait() }() // it may be waiting for a file system that does not answer
}

// IsHelper tells whether a command line is that of a sandbox's helper. The program must call Main then.
func IsHelper(args []string) bool {
	return len(args) > len(command) && slices.Equal(args[:len(command)], command)
}
