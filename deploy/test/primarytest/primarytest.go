// Package primarytest runs agents of "everpage primary" for tests and benchmarks.
package primarytest

import (
	"cmp"
	"errors"
	"net/url"
	"os"
	"path/filepath"
	"slices"
	"strings"

	"everpage/pageapi/fusefs"
)

// Password is that of the role postgres in a database that an agent creates.
const Password = "it's \\ secret"

// Config describes an agent.
type Config struct {
	Binary  string
	Dir     string   // gets the agent's directory, its log, and its other files; all accounts must be able to enter it
	Address string   // of its server
	Args    []string // more arguments, before those for postgres
	Options []string // of postgres
	Sockets string   // a directory for its server's Unix socket alone; empty: it has none, so its mount cannot log in
	LogFile string   // empty: in Dir
	Wrapper []string // is put before the binary, and must exec it
}

// Agent is an agent that can be started several times.
type Agent struct {
	Config
	Process
}

// New does not start the agent.
func New(c Config) (*Agent, error) {
	if err := os.MkdirAll(c.Dir, 0o755); err != nil {
		return nil, err
	}
	return &Agent{Config: c}, os.WriteFile(filepath.Join(c.Dir, "password"), []byte(Password+"\n"), 0o600)
}

// Home returns the argument DIR of the command.
func (c *Agent) Home() string { return filepath.Join(c.Dir, "db") }

// CreateArgs returns the arguments that let the agent create the database.
func (c *Agent) CreateArgs() []string {
	return []string{"--create", "--password-file", filepath.Join(c.Dir, "password")}
}

// Start starts the command, with some more arguments.
func (c *Agent) Start(args ...string) error {
	line := slices.Concat(c.Wrapper, []string{c.Binary, "primary", c.Home(), "--advertise", c.Address}, c.Args, args, []string{"--", "-k", c.Sockets}, c.Options)
	return c.Run(cmp.Or(c.LogFile, filepath.Join(c.Dir, "log")), line...)
}

// KillMachine kills the command and all its descendants at once, and removes their mounts and sockets.
func (c *Agent) KillMachine() error {
	c.Kill()
	var errs []error
	for _, dir := range c.Directories() {
		errs = append(errs, fusefs.Abort(dir), fusefs.Abort(fusefs.WALPoint(dir)))
	}
	if c.Sockets != "" {
		sockets, _ := filepath.Glob(filepath.Join(c.Sockets, ".s.PGSQL.*")) // the pattern is valid
		for _, path := range sockets {
			errs = append(errs, os.Remove(path))
		}
	}
	return errors.Join(errs...)
}

// Directories lists the data directories.
func (c *Agent) Directories() (dirs []string) {
	overlays, _ := filepath.Glob(filepath.Join(c.Home(), "data-*.everpage")) // the pattern is valid
	for _, overlay := range overlays {
		dirs = append(dirs, strings.TrimSuffix(overlay, ".everpage"))
	}
	return dirs
}

// URL returns that of the database on some agents.
func URL(agents ...*Agent) string {
	var hosts []string
	for _, c := range agents {
		hosts = append(hosts, c.Address)
	}
	u := url.URL{Scheme: "postgresql", User: url.UserPassword("postgres", Password), Host: strings.Join(hosts, ","), Path: "/postgres"}
	u.RawQuery = "target_session_attrs=read-write&connect_timeout=2"
	return u.String()
}
