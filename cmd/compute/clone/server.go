package clone

import (
	"bytes"
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"os"
	"os/exec"
	"strings"
	"syscall"
	"time"

	"github.com/jackc/pgx/v5/pgproto3"
	"golang.org/x/sys/unix"

	"everpage/cmd/internal/socket"
	"everpage/wal/retry"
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

// pidFile is the path of a clone's postmaster.pid in the overlay. The server's account may have put anything in its place.
type pidFile string

// lines are the file's complete lines.
func (p pidFile) lines() ([]string, error) {
	fd, err := syscall.Open(string(p), syscall.O_RDONLY|syscall.O_NOFOLLOW|syscall.O_NONBLOCK|syscall.O_CLOEXEC, 0)
	if err != nil {
		return nil, err
	}
	defer syscall.Close(fd)
	var b [1 << 10]byte
	n, err := syscall.Read(fd, b[:])
	lines := strings.Split(string(b[:max(n, 0)]), "\n")
	return lines[:len(lines)-1], err
}

const shmemLine = 7 // LOCK_FILE_LINE_SHMEM_KEY

// checkUnused fails while processes of a server that ran outside of a sandbox are attached to its shared memory. A
// postmaster checks that itself (PGSharedMemoryIsInUse), but in a sandbox it sees neither them nor the memory.
func (p pidFile) checkUnused() error {
	lines, _ := p.lines()
	if len(lines) < shmemLine {
		return nil
	}
	var pid int32
	var key uint64
	var id int
	if _, err := fmt.Sscan(lines[0]+" "+lines[shmemLine-1], &pid, &key, &id); err != nil {
		return nil
	}
	var segment unix.SysvShmDesc
	if _, err := unix.SysvShmCtl(id, unix.IPC_STAT, &segment); err != nil || segment.Cpid != pid || segment.Nattch == 0 {
		return nil
	}
	return fmt.Errorf("processes of another server (postmaster %d) still use the data directory: stop them", pid)
}

// removeTorn removes a postmaster.pid that a power loss has left without a process number: no server would start (CreateLockFile). The clone is not mounted.
func (p pidFile) removeTorn() error {
	if lines, err := p.lines(); err != nil || len(lines) > 0 {
		return nil
	}
	return os.Remove(string(p))
}

// allocating returns when a new clone's server has begun to set up its shared memory. It then needs no file for a third of its start, so other work delays it least.
func (p pidFile) allocating(ctx context.Context) error {
	for {
		if lines, _ := p.lines(); len(lines) >= shmemLine {
			return nil
		}
		if err := retry.Sleep(ctx, readyPoll/2); err != nil {
			return err
		}
	}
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
func (h Home) awaitServer(ctx context.Context, c *Clone, server *process, probe func() reply) error {
	log := h.log(c.Name)
	var seen int64 // bytes of the log that have prompted a probe
	var probed time.Time
	err := server.await(ctx, func() bool {
		size := seen
		if info, err := os.Stat(log); err == nil {
			size = info.Size()
		}
		if (size == seen || beginning(log, server.logFrom, size)) && time.Since(probed) <= quietPoll {
			return false
		}
		answer := probe()
		if seen, probed = size, time.Now(); answer == notYet {
			seen += lineAt(log, size)
		}
		return answer == accepts
	})
	if errors.Is(err, errExited) {
		return fmt.Errorf("the server of clone %q exited during startup: %s", c.Name, lastLines(log))
	}
	return err
}

// beginning tells whether a part of a log has fewer lines than a server writes until it accepts connections: which release it is, where it listens, when it was shut down, and that it
// is ready.
func beginning(log string, from, to int64) bool {
	const lines, most = 4, 4 << 10
	if to < from || to-from > most {
		return false
	}
	f, err := os.Open(log)
	if err != nil {
		return false
	}
	defer f.Close()
	b := make([]byte, to-from)
	_, err = f.ReadAt(b, from)
	return err == nil && bytes.Count(b, []byte("\n")) < lines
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

// lastLines are the last lines of a log that tell of an error, or else its last line.
func lastLines(path string) string {
	f, err := os.Open(path)
	if err != nil {
		return err.Error()
	}
	defer f.Close()
	const tail = 8 << 10
	if info, err := f.Stat(); err == nil && info.Size() > tail {
		_, _ = f.Seek(-tail, io.SeekEnd)
	}
	b, err := io.ReadAll(f)
	if err != nil {
		return err.Error()
	}
	lines := strings.Split(strings.TrimSpace(string(bytes.ToValidUTF8(b, []byte("?")))), "\n")
	for i := len(lines) - 1; i >= 0; i-- {
		for _, level := range []string{"PANIC:", "FATAL:", "ERROR:"} {
			if at := strings.Index(lines[i], level); at >= 0 {
				text := strings.TrimSpace(lines[i][at+len(level):])
				if strings.HasSuffix(text, "contains errors") && i > 0 { // in a configuration file, which the line before names
					_, why, _ := strings.Cut(lines[i-1], "LOG:")
					text += ": " + strings.TrimSpace(why)
				}
				for _, more := range lines[i+1:] {
					if _, after, ok := strings.Cut(more, "HINT:"); ok {
						text += "; " + strings.TrimSpace(after)
					}
				}
				return text
			}
		}
	}
	return lines[len(lines)-1]
}

// startMount starts the process that mounts a clone's data directory.
func (c *Clone) startMount(h Home, program string) (*process, error) {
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
	p, err := started(cmd)
	if err != nil {
		return nil, h.mountError(c)
	}
	return p, nil
}

// mountError explains why a mount process has exited.
func (h Home) mountError(c *Clone) error {
	what := cmp.Or(c.Dir, fmt.Sprintf("clone %q", c.Name))
	return fmt.Errorf("could not mount %s: %s", what, lastLines(h.mountLog(c.Name)))
}

// awaitMount waits until a mount process serves the clone's data directory.
func (h Home) awaitMount(ctx context.Context, c *Clone, mount *process) error {
	err := mount.await(ctx, func() bool {
		output, _ := os.ReadFile(h.mountOutput(c.Name))
		return bytes.HasPrefix(output, []byte("ready\n"))
	})
	if errors.Is(err, errExited) {
		return h.mountError(c)
	}
	return err
}

// fetched tells how much of a clone's pages are local, as its mount said last.
func (h Home) fetched(name string) (done, total int64) {
	b, err := os.ReadFile(h.mountOutput(name))
	if err != nil {
		return 0, 0
	}
	lines := strings.Split(strings.TrimSpace(string(b)), "\n")
	_, _ = fmt.Sscanf(lines[len(lines)-1], "hydrating %d %d", &done, &total)
	return done, total
}

// connections counts the clients of a server: its processes tell in their titles whom they serve (set_ps_display).
func connections(server *process) (n int) {
	for _, pid := range descendants(server.PID) {
		title, _ := os.ReadFile(fmt.Sprintf("/proc/%d/cmdline", pid))
		if bytes.Contains(title, []byte(" [local] ")) || bytes.Contains(title, []byte(" 127.0.0.1(")) || bytes.Contains(title, []byte(" ::1(")) {
			n++
		}
	}
	return n
}
