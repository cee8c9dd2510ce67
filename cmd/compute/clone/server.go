package clone

import (
	"bytes"
	"cmp"
	"context"
	"errors"
	"fmt"
	"os"
	"os/exec"
	"strings"
	"syscall"
	"time"

	"github.com/jackc/pgx/v5/pgproto3"

	"everpage/cmd/compute/postmaster"
	"everpage/cmd/internal/socket"
	"everpage/wal/process"
)

// command prepares a program that goes on without the supervisor, with its output in a log.
func command(log *os.File, path string, args ...string) *exec.Cmd {
	cmd := exec.Command(path, args...)
	cmd.Dir = "/"
	cmd.Stdout, cmd.Stderr = log, log
	cmd.SysProcAttr = &syscall.SysProcAttr{Setsid: true}
	return cmd
}

func openLog(path string) (*os.File, error) {
	return os.OpenFile(path, os.O_CREATE|os.O_APPEND|os.O_WRONLY, 0o600)
}

// quietPoll is how often a starting server is probed while it logs nothing new.
const quietPoll = 250 * time.Millisecond

// reply is what a server says to a question whether it accepts connections.
type reply int

const (
	silent reply = iota
	notYet
	accepts
)

// awaitServer waits until a server accepts connections. Each probe costs the server a process, so it is probed when its
// log has grown. If the server exits, the error quotes the end of the log.
func (h Home) awaitServer(ctx context.Context, c *Clone, server *process.Process, probe func() reply) error {
	log := h.log(c.Name)
	var seen int64 // bytes of the log that have prompted a probe
	var probed time.Time
	err := server.Await(ctx, func() bool {
		size := seen
		if info, err := os.Stat(log); err == nil {
			size = info.Size()
		}
		if size == seen && time.Since(probed) <= quietPoll {
			return false
		}
		answer := probe()
		seen, probed = size, time.Now()
		if answer == notYet {
			seen += lineAt(log, size)
		}
		return answer == accepts
	})
	if errors.Is(err, process.ErrExited) {
		return fmt.Errorf("the server of clone %q exited during startup: %s", c.Name, postmaster.LastLines(log))
	}
	return err
}

// lineAt is the length of the line that ends a log, if it begins there; else 0. A server that has said nothing but that it refused a question need not be asked again yet.
func lineAt(log string, begin int64) int64 {
	f, err := os.Open(log)
	if err != nil {
		return 0
	}
	defer f.Close()
	line := make([]byte, 1<<10)
	n, _ := f.ReadAt(line, begin)
	if bytes.IndexByte(line[:n], '\n') != n-1 {
		return 0
	}
	return int64(n)
}

const cannotConnectNow = "57P03"

// ping asks a server whether it takes connections (PQping): it does so if it answers anything but that it is starting up. The server then reads the catalogs of the
// database, which the next client finds in memory.
func ping(path string, c *Clone) reply {
	conn, err := socket.Dial(context.Background(), path) // a Unix socket accepts or refuses at once
	if err != nil {
		return silent
	}
	defer conn.Close()
	_ = conn.SetDeadline(time.Now().Add(5 * time.Second))
	f := pgproto3.NewFrontend(conn, conn)
	parameters := map[string]string{"user": c.Superuser, "database": c.database()}
	if c.Major >= noTriggersSince {
		parameters[eventTriggers] = "off"
	}
	f.Send(&pgproto3.StartupMessage{ProtocolVersion: pgproto3.ProtocolVersion30, Parameters: parameters})
	if err := f.Flush(); err != nil {
		return silent
	}
	m, err := f.Receive()
	if err != nil {
		return silent
	}
	if e, ok := m.(*pgproto3.ErrorResponse); ok && e.Code == cannotConnectNow {
		return notYet
	}
	f.Send(&pgproto3.Terminate{})
	_ = f.Flush()
	return accepts
}

// startMount starts the process that mounts a clone's data directory.
func (c *Clone) startMount(h Home, program string) (*process.Process, error) {
	name := c.Name
	log, err := openLog(h.mountLog(name))
	if err != nil {
		return nil, err
	}
	defer log.Close()
	// What it prints goes to a file: a pipe that nobody reads any more would end it.
	out, err := os.OpenFile(h.mountOutput(name), os.O_CREATE|os.O_TRUNC|os.O_WRONLY, 0o600)
	if err != nil {
		return nil, err
	}
	defer out.Close()
	where := []string{"--at", h.mount(name), "--user", c.Account.Name}
	if c.Kind() == KindRestore {
		where = []string{"--at", c.Dir, "--user", fmt.Sprintf("%d:%d", c.Account.UID, c.Account.GID), "--restore"}
	}
	cmd := command(log, program, append([]string{"mount", "--overlay", h.data(name)}, where...)...)
	cmd.Stdout = out
	if err := cmd.Start(); err != nil {
		return nil, err
	}
	p, err := process.Started(cmd)
	if err != nil {
		return nil, h.mountError(c)
	}
	return p, nil
}

// mountError explains why a mount process has exited.
func (h Home) mountError(c *Clone) error {
	what := cmp.Or(c.Dir, fmt.Sprintf("clone %q", c.Name))
	return fmt.Errorf("could not mount %s: %s", what, postmaster.LastLines(h.mountLog(c.Name)))
}

// awaitMount waits until a mount process serves the clone's data directory.
func (h Home) awaitMount(ctx context.Context, c *Clone, mount *process.Process) error {
	err := mount.Await(ctx, func() bool {
		output, _ := os.ReadFile(h.mountOutput(c.Name))
		return bytes.HasPrefix(output, []byte("ready\n"))
	})
	if errors.Is(err, process.ErrExited) {
		return h.mountError(c)
	}
	return err
}

// fetched tells how much of a clone's pages are local, as its mount said last.
func (h Home) fetched(name string) (done, total int64) {
	_, _ = fmt.Sscanf(h.lastMountLine(name), "hydrating %d %d", &done, &total)
	return done, total
}

// lastMountLine returns what a clone's mount has printed last.
func (h Home) lastMountLine(name string) string {
	output, _ := os.ReadFile(h.mountOutput(name)) // absent until the mount has started
	lines := strings.Split(strings.TrimSpace(string(output)), "\n")
	return lines[len(lines)-1]
}

// connections counts the clients of a server: its processes tell in their titles whom they serve (set_ps_display).
func connections(server *process.Process) (n int) {
	for _, pid := range process.Descendants(server.PID) {
		title := process.Title(pid)
		if strings.Contains(title, " [local]") || strings.Contains(title, " 127.0.0.1(") || strings.Contains(title, " ::1(") {
			n++
		}
	}
	return n
}
