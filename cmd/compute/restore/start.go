package restore

import (
	"cmp"
	"fmt"
	"net"
	"os"
	"path/filepath"
	"strconv"
	"strings"

	"github.com/prometheus/procfs"
	"golang.org/x/sys/unix"

	"everpage/cmd/internal/hint"
)

// startCommand starts a server on a restored directory. Its configuration has its source's port and socket
// directory. Where another server has the port now, or the directory is not for whoever starts this one, the command
// names others. A copy that takes its source's place takes its address, too.
func (r *Restore) startCommand(dir string, settings map[string]string, o owner) string {
	var options []string
	if !r.InPlace {
		port, err := strconv.Atoi(settings["port"])
		if err != nil {
			port = 5432
		}
		sockets := socketDir(settings["unix_socket_directories"])
		if sockets != "" && !mayWrite(sockets, o) {
			sockets = os.TempDir()
			options = append(options, "-k "+hint.Quote(sockets)) // pg_ctl passes them through a shell
		}
		find := freePort
		if r.Backup != nil {
			find = unlistedPort
		}
		if free := find(port, sockets); free != port {
			options = append(options, fmt.Sprintf("-p %d", free))
		}
	}
	command := "pg_ctl -D " + hint.Quote(dir)
	if len(options) > 0 {
		command += " -o " + hint.Quote(strings.Join(options, " "))
	}
	return command + " start"
}

// socketDir is the first directory of a list that a server makes sockets in; "" for abstract ones, or none.
func socketDir(list string) string {
	first, _, _ := strings.Cut(cmp.Or(list, "/var/run/postgresql"), ",")
	first = strings.Trim(strings.TrimSpace(first), `"`)
	if _, err := os.Stat(first); err != nil && list == "" {
		return "/tmp" // PostgreSQL's own default, where no distribution has changed it
	}
	if !filepath.IsAbs(first) {
		return ""
	}
	return first
}

// mayWrite tells whether the server's account can make files in a directory.
func mayWrite(dir string, o owner) bool {
	if o.Owner == nil {
		return unix.Access(dir, unix.W_OK) == nil
	}
	var st unix.Stat_t
	if err := unix.Stat(dir, &st); err != nil {
		return false
	}
	return st.Mode&0o002 != 0 || int(st.Uid) == o.UID && st.Mode&0o200 != 0 || int(st.Gid) == o.GID && st.Mode&0o020 != 0
}

// freePort is the first port from one on that no server has on this machine, on any address or by its socket.
func freePort(port int, sockets string) int {
	for p := port; p < 1<<16; p++ {
		if c, err := net.Dial("unix", filepath.Join(sockets, fmt.Sprintf(".s.PGSQL.%d", p))); err == nil {
			c.Close()
			continue
		}
		l, err := net.Listen("tcp", fmt.Sprintf(":%d", p))
		if err != nil {
			continue
		}
		l.Close()
		return p
	}
	return port
}

// unlistedPort is freePort for a command that must neither listen nor connect. It reads the kernel's tables of sockets.
func unlistedPort(port int, sockets string) int {
	const listening = 10 // TCP_LISTEN
	taken := map[int]bool{}
	if proc, err := procfs.NewDefaultFS(); err == nil { // without it, the sockets of servers still count
		v4, _ := proc.NetTCP()  //lint:ignore SA1019 one small listing does not justify netlink
		v6, _ := proc.NetTCP6() //lint:ignore SA1019 likewise
		for _, socket := range append(v4, v6...) {
			if socket.St == listening {
				taken[int(socket.LocalPort)] = true
			}
		}
	}
	for p := port; p < 1<<16; p++ {
		_, err := os.Lstat(filepath.Join(sockets, fmt.Sprintf(".s.PGSQL.%d", p)))
		if err != nil && !taken[p] {
			return p
		}
	}
	return port
}
