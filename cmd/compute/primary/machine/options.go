package machine

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"maps"
	"net"
	"os"
	"os/exec"
	"os/user"
	"path/filepath"
	"slices"
	"strconv"
	"strings"

	"golang.org/x/sys/unix"

	"everpage/cmd/compute/clone"
	"everpage/cmd/compute/postmaster"
	"everpage/cmd/compute/primary"
	"everpage/wal/pg"
	"everpage/wal/stream"
)

// This file has the command line of postgres.

// reserved are the settings that the user must not give, with the reason.
var reserved = map[string]string{
	"synchronous_standby_names": "each flush of the WAL already waits for a majority of the nodes",
	"restart_after_crash":       "a take-over replaces a server that has crashed",
	"data_directory":            "this command makes the data directory",
	"config_file":               "the configuration moves with the data directory",
}

// forced end the command line, so that neither the configuration nor the user's options can change them.
var forced = []string{
	"restart_after_crash=off",
	stream.LocalOptions + "=on",

	// The mount sends the WAL when the server calls fdatasync, and nothing else may delay a commit or stand in for that.
	"fsync=on",
	"wal_sync_method=fdatasync",
	"synchronous_standby_names=",

	// The mount finds the end of a sparse segment at once, and can keep one that is removed, but not one that is reused.
	"wal_init_zero=off",
	"wal_recycle=off",
}

// shortOptions are those options of postgres that take a value, with the setting that matters here.
var shortOptions = map[byte]string{
	'D': "data_directory", 'h': "listen_addresses", 'p': "port", 'c': "", 'B': "shared_buffers", 'd': "", 'f': "", 'k': "", 'N': "", 'r': "", 'S': "", 't': "", 'W': "",
}

// parseOptions returns the settings that some options of postgres name.
func parseOptions(options []string) map[string]string {
	settings := map[string]string{}
	assign := func(text string) {
		name, value, _ := strings.Cut(text, "=")
		settings[pg.SettingName(strings.ReplaceAll(name, "-", "_"))] = value
	}
	for i := 0; i < len(options); i++ {
		if long, ok := strings.CutPrefix(options[i], "--"); ok {
			assign(long)
			continue
		}
		letters, isOption := strings.CutPrefix(options[i], "-")
		at := strings.IndexFunc(letters, func(r rune) bool {
			_, takesValue := shortOptions[byte(r)]
			return takesValue
		})
		if !isOption || at < 0 {
			continue
		}
		value := letters[at+1:]
		if value == "" && i+1 < len(options) {
			i++
			value = options[i]
		}
		if letters[at] == 'c' {
			assign(value)
		} else if name := shortOptions[letters[at]]; name != "" {
			settings[name] = value
		}
	}
	return settings
}

// CheckOptions refuses the options of postgres that would defeat the command.
func CheckOptions(options []string) error {
	if len(options) > 0 && !strings.HasPrefix(options[0], "-") {
		return fmt.Errorf("%q is not an option of postgres; a setting is given as -c NAME=VALUE", options[0])
	}
	for _, name := range slices.Sorted(maps.Keys(parseOptions(options))) {
		if reason, isReserved := reserved[name]; isReserved {
			return fmt.Errorf("%s cannot be set: %s", name, reason)
		}
	}
	return nil
}

// findServer returns the executables of a major, once those have accepted the options.
func (m *Machine) findServer(ctx context.Context, major pg.Major) (string, error) {
	bin, err := clone.FindServer(ctx, major, m.Bin)
	if err != nil {
		return "", err
	}
	return bin, m.tryOptions(bin)
}

// tryOptions has a server parse the options without any file.
func (m *Machine) tryOptions(bin string) error {
	if len(m.Options) == 0 || bin == m.acceptedBy {
		return nil
	}
	l := &launch{Machine: m, bin: bin, arguments: slices.Concat([]string{"-D", m.Dir, "-c", "config_file=" + os.DevNull}, m.Options)}
	_, err := l.show("port")
	if rejection, isRejected := errors.AsType[rejectedError](err); isRejected {
		return fmt.Errorf("%w of postgres: %w", primary.ErrOptions, rejection)
	}
	if err == nil {
		m.acceptedBy = bin
	}
	return err
}

// packagedSocketDir is where the clients of Debian and Red Hat look for a server.
const packagedSocketDir = "/var/run/postgresql"

// listenAddress returns the host and the port on which a server listens unless the user's options name others.
func (m *Machine) listenAddress() (host, port string) {
	host, port, _ = net.SplitHostPort(m.Address) // it is valid
	if ip := net.ParseIP(host); !ip.IsLoopback() && host != "localhost" {
		host = "*"
	}
	return host, port
}

// checkPort fails if another program has the server's port, as the server that a package has started does.
func (m *Machine) checkPort() error {
	host, port := m.listenAddress()
	settings := parseOptions(m.Options)
	if _, isGiven := settings["listen_addresses"]; isGiven {
		return nil
	}
	listener, err := net.Listen("tcp", net.JoinHostPort(strings.TrimPrefix(host, "*"), cmp.Or(settings["port"], port)))
	if err != nil {
		return fmt.Errorf("the server could not listen: %w", err)
	}
	return listener.Close()
}

// arguments returns those of a server on a directory. They state what belongs to this machine, and the user's can replace that.
func (m *Machine) arguments(dir string) []string {
	listen, port := m.listenAddress()
	sockets := "/tmp"
	if m.Account.Owner().Do(func() error { return unix.Faccessat(unix.AT_FDCWD, packagedSocketDir, unix.W_OK, unix.AT_EACCESS) }) == nil {
		sockets = packagedSocketDir
	}
	arguments := slices.Concat([]string{"-D", dir, "-p", port, "-h", listen, "-k", sockets}, m.Options)
	for _, setting := range forced {
		arguments = append(arguments, "-c", setting)
	}
	return arguments
}

// environment omits what would configure Everpage, or redirect the server.
func environment() []string {
	return slices.DeleteFunc(os.Environ(), func(entry string) bool {
		name, _, _ := strings.Cut(entry, "=")
		return strings.HasPrefix(name, "EVERPAGE_") || name == "PGDATA" || name == "PGPORT" || name == "NOTIFY_SOCKET"
	})
}

// command returns a program of PostgreSQL that runs as the server's account, and ends with this process.
func (m *Machine) command(bin, program string, args ...string) *exec.Cmd {
	cmd := exec.Command(filepath.Join(bin, program), args...)
	cmd.Dir = "/"
	cmd.Env = environment()
	cmd.SysProcAttr = postmaster.Attributes(m.Account.UID, m.Account.GID)
	if u, err := user.LookupId(strconv.Itoa(m.Account.UID)); err == nil && m.Account.Owner() != nil {
		cmd.Env = append(cmd.Env, "HOME="+u.HomeDir, "USER="+u.Username, "LOGNAME="+u.Username)
	}
	return cmd
}
