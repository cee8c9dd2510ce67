package clone

import (
	"context"
	"errors"
	"fmt"
	"os"
	"os/user"
	"path/filepath"
	"slices"
	"strings"

	"everpage/cmd/compute/clone/internal/sandbox"
	"everpage/wal/process"
)

// Allowed lists what a clone's server may use of this machine beside its own directory, PostgreSQL's installation and
// the system's programs and libraries.
type Allowed struct {
	Read    []string `json:"read,omitempty"`
	Write   []string `json:"write,omitempty"`
	Sockets []string `json:"sockets,omitempty"` // of a standby's primary
}

func (a Allowed) with(b Allowed) *Allowed {
	union := func(x, y []string) []string { return slices.Compact(slices.Sorted(slices.Values(slices.Concat(x, y)))) }
	return &Allowed{union(a.Read, b.Read), union(a.Write, b.Write), union(a.Sockets, b.Sockets)}
}

// checked returns a user's paths in absolute form. It refuses one that does not exist, or that holds other clones.
func (a Allowed) checked(home Home) (b Allowed, err error) {
	clones, err := filepath.EvalSymlinks(string(home))
	if err != nil {
		clones = string(home)
	}
	check := func(flag string, paths []string) (list []string, err error) {
		for _, given := range paths {
			path, err := filepath.Abs(given)
			if err != nil {
				return nil, err
			}
			real, err := filepath.EvalSymlinks(path)
			switch {
			case given == "":
				return nil, fmt.Errorf("%s requires a path", flag)
			case err != nil:
				return nil, fmt.Errorf("%s: %w", flag, err)
			case sandbox.Within(clones, real) || sandbox.Within(real, clones):
				return nil, fmt.Errorf("%s %s overlaps the clones directory %s: specify a path outside of it", flag, given, home)
			}
			list = append(list, path)
		}
		return list, nil
	}
	if b.Read, err = check("--allow-read", a.Read); err == nil {
		b.Write, err = check("--allow-write", a.Write)
	}
	return b, err
}

// runsSandbox is set in a program that can be started again as a sandbox's helper.
var runsSandbox bool

// RunSandbox must be called first in main. If the command line is that of a server's sandbox, it runs that to its end.
// notify subscribes to signals.
func RunSandbox(args []string, notify func(chan<- os.Signal, ...os.Signal)) (status int, ran bool) {
	runsSandbox = true
	if !sandbox.IsHelper(args) {
		return 0, false
	}
	return sandbox.Main(notify), true
}

// startedUnconfined is Clone.NotIsolated for a server that was running before the upgrade.
const startedUnconfined = "files, sockets, processes and shared memory (an earlier release started the server: stop and start the clone)"

// IsolationWarning says what the clone's server can reach although it should not; empty if there is nothing.
func (c *Clone) IsolationWarning() string {
	if len(c.NotIsolated) == 0 {
		return ""
	}
	return fmt.Sprintf("clone %s is not fully isolated. Its superusers can reach: %s", c.Name, strings.Join(c.NotIsolated, "; "))
}

// home is the account's home directory; empty if it is unknown.
func (a Account) home() string {
	u, err := user.Lookup(a.Name)
	if err != nil {
		return ""
	}
	return u.HomeDir
}

// Environment returns the environment of a server. The caller's own may have passwords.
func Environment(a Account) []string {
	env := []string{"HOME=" + a.home()}
	for _, e := range os.Environ() {
		name, _, _ := strings.Cut(e, "=")
		if slices.Contains([]string{"PATH", "LANG", "LOCPATH", "TZ", "LD_LIBRARY_PATH"}, name) || strings.HasPrefix(name, "LC_") {
			env = append(env, e)
		}
	}
	return env
}

// sandboxOf describes a clone's server for a machine with or without namespaces.
func (c *Clone) sandboxOf(ctx context.Context, h Home, namespaces bool) sandbox.Spec {
	s := sandbox.Spec{
		Args: []string{filepath.Join(c.Bin, "postgres"), "-D", c.pgdata(h)}, Env: Environment(c.Account), UID: c.Account.UID, GID: c.Account.GID,
		Network: c.Network, Abstract: c.Kind() == KindStandby, // its restore_command asks a node on this machine that way
	}
	software := softwarePaths(ctx, c, s.Env)
	s.Read = slices.Concat(software, c.Allowed.Read)
	s.Write = slices.Concat([]string{c.pgdata(h), c.socketDir(h)}, c.Allowed.Write)
	s.Sockets = c.socketDir(h)
	if c.Partial {
		s.Supply = h.supplyOf(c.Name)
	}
	if c.Phase == Unchecked && c.Network {
		s.Args = append(s.Args, "-h", "")
	}
	if !namespaces {
		s.Read = append(s.Read, c.Allowed.Sockets...)
		if c.Phase == Unchecked {
			s.Args = append(s.Args, "-k", `"`+c.socketDir(h)+`"`)
		}
		return s
	}
	s.Hide = append(serversWithin(software), string(h))
	sockets := h.sockets(c.Name)
	if dir, err := filepath.EvalSymlinks(h.dir(c.Name)); err == nil {
		sockets = filepath.Join(dir, filepath.Base(sockets))
	}
	s.Rename = map[string]string{c.socketDir(h): sockets}
	if c.Kind() == KindStandby {
		c.addRelays(h, &s)
	}
	return s
}

// launch is a server that starts when it is released.
type launch struct {
	*sandbox.Process
	server *process.Process
	// private: it was started with options that keep clients out, so clients need a restart.
	private bool
}

// prepareServer sets up the sandbox of a clone's server. On a machine without namespaces, it has the isolation that is left.
func (c *Clone) prepareServer(ctx context.Context, h Home) (l launch, err error) {
	if err := h.pidFile(c.Name).CheckUnused(); err != nil {
		return l, err
	}
	log, err := openLog(h.log(c.Name))
	if err != nil {
		return l, err
	}
	defer log.Close()
	l.private = c.Phase == Unchecked && c.Network && c.Port != 0
	l.Process, err = sandbox.Start(ctx, c.sandboxOf(ctx, h, true), log)
	if why, ok := errors.AsType[*sandbox.UnavailableError](err); ok {
		if c.Untrusted {
			return l, fmt.Errorf("a developer's server requires the sandbox: %w", why)
		}
		unconfined := sandbox.CanConfine()
		if c.Port != 0 {
			unconfined = errPortNeedsNetwork
		}
		if unconfined != nil && !c.Network {
			return l, noSandboxError(fmt.Sprintf("%v, and %v", why, unconfined))
		}
		fmt.Fprintln(log, "LOG:  starting without namespaces:", why)
		l.private = c.Phase == Unchecked
		l.Process, err = sandbox.StartWithoutNamespaces(ctx, c.sandboxOf(ctx, h, false), log)
	}
	if err != nil {
		return l, fmt.Errorf("could not start the server: %w", err)
	}
	if l.server, err = process.Started(l.Cmd); err != nil {
		l.Cancel()
		return l, err
	}
	return l, nil
}
