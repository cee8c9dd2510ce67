// Package clone runs stock PostgreSQL servers on data directories as of any moment. A clone is a directory: what it was made from, its data, its socket and its
// logs. A supervisor, one for each account, keeps the servers running that should run.
package clone

import (
	"bytes"
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io/fs"
	"net/url"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"syscall"
	"time"
	"unicode/utf8"

	"everpage/cluster/link"
	"everpage/cluster/mountmode"
	"everpage/cmd/compute/postmaster"
	"everpage/pageapi"
	"everpage/pageapi/datadir"
	"everpage/pageapi/fusefs"
	"everpage/pageapi/overlay"
	"everpage/wal/disk"
	"everpage/wal/pg"
	"everpage/wal/process"
)

// Home is the directory that holds an account's clones, a directory each.
type Home string

// Clone is what a clone was made from and what is wanted of it. It is in clone.json, and changes only under the supervisor.
type Clone struct {
	Name      string        `json:"name"`
	Created   time.Time     `json:"created"`
	Servers   []string      `json:"servers"`          // nodes of the page server
	Access    link.Access   `json:"access,omitzero"`  // how they are reached
	Source    string        `json:"source,omitempty"` // that its pages are of; see SourceName
	Branch    uint32        `json:"branch"`
	LSN       pg.LSN        `json:"lsn"`
	Time      time.Time     `json:"time"` // of the last commit in it; zero if there is none
	Timeline  pg.TimelineID `json:"timeline"`
	Major     pg.Major      `json:"major"`
	Bin       string        `json:"bin"` // directory of the server's programs
	Account   Account       `json:"account"`
	Mounted   bool          `json:"mounted"`             // its pages are read when they are needed; false: it is a copy
	Port      int           `json:"port"`                // on loopback; 0: it has a Unix socket only
	Network   bool          `json:"network"`             // it may reach other servers
	Untrusted bool          `json:"untrusted,omitempty"` // see SandboxMandatory
	Superuser string        `json:"superuser"`           // that may log in
	Databases []string      `json:"databases,omitempty"`

	kindFields

	// Partial marks a private clone that is not mounted, and whose command copies each relation when it is first used.
	Partial bool         `json:"partial,omitempty"`
	leftOut *partialCopy // set by Create, and not stored

	Templates bool `json:"templates,omitempty"` // there may be indexes in templates that this machine sorts differently
	// Alone has each session of everpage sql get a clone of its own: triggers that run at a login may write, so nobody could tell whether a session did.
	Alone    bool   `json:"alone,omitempty"`
	NextXID  uint64 `json:"next_xid"`          // at its LSN, with the epoch
	Prepared int    `json:"prepared"`          // transactions at its LSN
	Hydrate  bool   `json:"hydrate,omitempty"` // all pages are to be fetched
	Ran      bool   `json:"ran,omitempty"`     // the writer's server has accepted connections
	// Unsorted are indexes that no query uses until REINDEX: this machine may sort text differently. Nil: that was not looked at yet.
	Unsorted []string            `json:"unsorted"`
	Notes    []string            `json:"notes,omitempty"` // on what it lacks
	unlogged []pg.RelFileLocator // the unlogged relations at its LSN; set by Create, and not stored
	// Damaged describes the relations that were known to have damaged pages when it was created.
	Damaged []string `json:"damaged,omitempty"`
	// Salvage describes the pages that were zeroed in order to unmount a restore.
	Salvage *datadir.Salvage `json:"salvage,omitempty"`
	// SortOrder says why this machine may sort text differently; empty if no difference was found.
	SortOrder string `json:"sort_order,omitempty"`
	// Misplaced are tables whose rows may be in the wrong range partitions for that reason.
	Misplaced []string `json:"misplaced,omitempty"`
	// Hidden identifies the Unsorted indexes in a clone that one command uses.
	Hidden []HiddenIndexes `json:"hidden,omitempty"`
	// Differences are those between its configuration and the source's.
	Differences []string `json:"differences,omitempty"`
	Stopped     bool     `json:"stopped"`
	Lease       Lease    `json:"lease"`
	// Reachable is a database that accepts connections, if template1 does not: this machine lacks its locale.
	Reachable string `json:"reachable,omitempty"`
	// Allowed is nil until a clone of an earlier release has started in a sandbox.
	Allowed *Allowed `json:"allowed,omitempty"`
	// NotIsolated is what the server that was started last can reach, although it should not.
	NotIsolated []string `json:"not_isolated,omitempty"`

	// Disk is the space that it stays within; 0: it keeps all that it writes or fetches. For a restore it is the first
	// limit, and overlay.ReadLimit returns the present one.
	Disk             int64 `json:"disk,omitempty"`
	mountmode.Stored       // of a mounted restore
	// MountID is set if its mount is registered in the cluster. It then has no Lease.
	MountID string `json:"mount_id,omitempty"`
	// Dir is set for a mounted restore, which has no server of the supervisor's. Tablespaces are its other mount points.
	Dir         string   `json:"dir,omitempty"`
	Tablespaces []string `json:"tablespaces,omitempty"`

	// Phase is the last startup phase that the clone has reached.
	Phase Phase `json:"phase,omitempty"`
	// Boot is the kernel's boot ID at the time when an Unsynced clone was made.
	Boot string `json:"boot,omitempty"`

	first pg.Oid   // of the databases, as database names it; known while the clone is made
	wal   walSizes // likewise

	reclaimable int64 // as in Restore
}

// SourceName is the name of the clone's source. Earlier releases knew only the default one, and wrote none.
func (c *Clone) SourceName() string { return cmp.Or(c.Source, pageapi.DefaultSource) }

// Account is whom a clone's server runs as.
type Account struct {
	Name string `json:"name"`
	UID  int    `json:"uid"`
	GID  int    `json:"gid"`
}

// Owner is whom root gives the account's files, and as whom it acts on them. It is nil unless this process is root.
func (a Account) Owner() *datadir.Owner {
	if os.Geteuid() != 0 {
		return nil
	}
	return &datadir.Owner{UID: a.UID, GID: a.GID}
}

// validName keeps names fit for a path, a shell and an application_name.
var validName = regexp.MustCompile(`^[a-zA-Z0-9][a-zA-Z0-9._-]{0,62}$`)

// CheckName refuses what can't name a clone.
func CheckName(name string) error {
	if strings.HasPrefix(name, "supervisor.") {
		return fmt.Errorf(`invalid clone name %q: the prefix "supervisor." is reserved`, name)
	}
	if !validName.MatchString(name) {
		return fmt.Errorf("invalid clone name %q: use at most 63 letters, digits, '.', '_' and '-', starting with a letter or digit", name)
	}
	return nil
}

// NotFoundError says that there is no clone of a name.
type NotFoundError struct{ Name string }

func (e *NotFoundError) Error() string {
	return fmt.Sprintf(`clone %q does not exist; run "everpage clone list" to list all clones`, e.Name)
}

const mountDir = "mount"

// The parts of a clone's directory.
func (h Home) dir(name string) string     { return filepath.Join(string(h), name) }
func (h Home) spec(name string) string    { return filepath.Join(h.dir(name), "clone.json") }
func (h Home) data(name string) string    { return filepath.Join(h.dir(name), "data") }   // pages that are here
func (h Home) mount(name string) string   { return filepath.Join(h.dir(name), mountDir) } // all pages, where the clone is mounted
func (h Home) sockets(name string) string { return filepath.Join(h.dir(name), "socket") }
func (h Home) log(name string) string     { return filepath.Join(h.dir(name), "server.log") }
func (h Home) mountLog(name string) string {
	return filepath.Join(h.dir(name), "mount.log")
}

// OpenMountLog opens the log of the process that mounts a restore at a directory.
func (h Home) OpenMountLog(dir string) (*os.File, error) {
	return os.Open(h.mountLog(restoreName(dir)))
}
func (h Home) processes(name string) string           { return filepath.Join(h.dir(name), "processes.json") }
func (h Home) pidFile(name string) postmaster.PIDFile { return postmaster.PIDFileIn(h.data(name)) }
func (h Home) mountOutput(name string) string         { return filepath.Join(h.dir(name), "mount.out") }
func (h Home) control() string                        { return filepath.Join(string(h), "supervisor.sock") }

// pgdata is the directory that the server starts on.
func (c *Clone) pgdata(h Home) string {
	if c.Mounted {
		return h.mount(c.Name)
	}
	return h.data(c.Name)
}

// complete reports whether all pages are in the clone's directory.
func (c *Clone) complete(h Home) bool {
	if c.Mounted {
		return overlay.Complete(h.data(c.Name))
	}
	return !c.Partial
}

// make makes the home if it is absent.
func (h Home) make() error {
	if err := makePassable(string(h)); !errors.Is(err, fs.ErrExist) {
		return err
	}
	return nil
}

// makePassable makes a directory, and those above it that are absent. The accounts of servers pass them, whatever the umask is.
func makePassable(dir string) error {
	err := os.Mkdir(dir, 0o711)
	if errors.Is(err, fs.ErrNotExist) {
		if err := makePassable(filepath.Dir(dir)); err != nil && !errors.Is(err, fs.ErrExist) {
			return err
		}
		err = os.Mkdir(dir, 0o711)
	}
	if err != nil {
		return err
	}
	return os.Chmod(dir, 0o711)
}

// maxSocketPath is what a Unix socket's address holds, without the zero at its end.
const maxSocketPath = 107

// checkPath refuses a home that is so deep that no client could name a socket in it.
func (h Home) checkPath(name string) error {
	if path := h.socket(&Clone{Name: name}); len(path) > maxSocketPath {
		return fmt.Errorf("socket path %s is too long (%d bytes, maximum %d): use a shorter clone name or --clones directory", path, len(path), maxSocketPath)
	}
	return nil
}

// errUnfinished says that only a part of a clone is there.
var errUnfinished = errors.New("its creation has not finished")

// Get reads a clone.
func (h Home) Get(name string) (*Clone, error) {
	if err := CheckName(name); err != nil {
		return nil, err
	}
	b, err := os.ReadFile(h.spec(name))
	if err != nil && !errors.Is(err, fs.ErrNotExist) {
		return nil, err
	}
	if len(bytes.Trim(b, "\x00")) == 0 { // so a power loss may leave a file that was just written
		if _, err := os.Stat(h.dir(name)); err == nil {
			return nil, fmt.Errorf(`cannot use clone %q: %w; if that was interrupted, run "everpage clone rm %s"`, name, errUnfinished, name)
		}
		return nil, &NotFoundError{name}
	}
	c := &Clone{}
	if err := json.Unmarshal(b, c); err != nil {
		return nil, fmt.Errorf("%s: %w", h.spec(name), err)
	}
	if c.Phase = cmp.Or(c.Phase, c.legacyPhase()); !c.Phase.starting() {
		return nil, fmt.Errorf("%s: unrecognized phase %q: it may have been written by a newer release", h.spec(name), c.Phase)
	}
	return c, nil
}

// put writes a clone: a supervisor that begins anew goes by it.
func (h Home) put(c *Clone) error {
	b, err := json.MarshalIndent(c, "", "  ")
	if err != nil {
		return err
	}
	return disk.Replace(h.spec(c.Name), append(b, '\n'))
}

// getProcesses reads which processes were started last for a clone. They may have ended.
func (h Home) getProcesses(name string) (processes, error) {
	return readJSON[processes](h.processes(name))
}

func (h Home) putProcesses(name string, p processes) error {
	return writeJSON(disk.Swap, h.processes(name), p)
}

// endProcesses ends the processes of a clone that has no keeper. Earlier releases started them before it was finished.
func endProcesses(ctx context.Context, h Home, name string) error {
	p, _ := h.getProcesses(name) // only a power loss damages the file, and no process outlives that
	p.Mount.Kill()               // first, so that nothing waits for it
	if err := fusefs.Abort(h.mount(name)); err != nil || !p.Server.Alive() {
		return err
	}
	return p.Server.End(ctx, stopPatience, syscall.SIGQUIT) // a killed server would leave its shared memory
}

// removeUnfinished removes a clone that has no keeper.
func (h Home) removeUnfinished(ctx context.Context, name string) error {
	if err := endProcesses(ctx, h, name); err != nil {
		return err
	}
	return h.removeFiles(name)
}

// removeFiles removes a clone that is neither running nor mounted.
func (h Home) removeFiles(name string) error {
	if err := fusefs.Abort(h.mount(name)); err != nil { // else the mounted files would go as well
		return err
	}
	// Without its description it is unfinished, and can be removed again.
	if err := os.Remove(h.spec(name)); err != nil && !errors.Is(err, fs.ErrNotExist) {
		return err
	}
	return os.RemoveAll(h.dir(name))
}

// names are those of all clones, unfinished ones included.
func (h Home) names() ([]string, error) {
	entries, err := os.ReadDir(string(h))
	if errors.Is(err, fs.ErrNotExist) {
		return nil, nil
	}
	var names []string
	for _, e := range entries {
		if e.IsDir() && CheckName(e.Name()) == nil {
			names = append(names, e.Name())
		}
	}
	return slices.Clip(names), err
}

// Reading are the clones that still read pages from a page server under a lease. It asks no supervisor.
func (h Home) Reading() ([]*Clone, error) {
	names, err := h.names()
	var list []*Clone
	for _, name := range names {
		c, err := h.Get(name)
		if err == nil && c.MountID == "" && !c.complete(h) { // else it is unfinished, or is being removed
			list = append(list, c)
		}
	}
	return list, err
}

const defaultPort = 5432

// database is the one that people most likely want: the only one beside postgres.
func (c *Clone) database() string {
	others := slices.DeleteFunc(slices.Clone(c.Databases), func(name string) bool { return name == "postgres" })
	if len(others) == 1 && utf8.ValidString(others[0]) && !strings.ContainsRune(others[0], utf8.RuneError) { // else JSON has not kept it
		return others[0]
	}
	return "postgres"
}

// holder is what the page server calls the clone's lease.
func (c *Clone) holder() string {
	host, _ := os.Hostname()
	if c.Kind() == KindRestore {
		return c.Dir + " on " + host
	}
	return fmt.Sprintf("clone %s of %s on %s", c.Name, c.Account.Name, host)
}

// SocketPort is the number in the name of the server's socket.
func (c *Clone) SocketPort() int { return cmp.Or(c.Port, defaultPort) }

// socket is the path of a clone's Unix socket.
func (h Home) socket(c *Clone) string {
	return filepath.Join(c.socketDir(h), fmt.Sprintf(".s.PGSQL.%d", c.SocketPort()))
}

// URI is how a client on this machine reaches a database of the clone.
func (h Home) URI(c *Clone, database string) string {
	// With the port, whatever PGPORT is.
	u := url.URL{Scheme: "postgresql", User: url.User(c.Superuser), Path: "/" + database, RawQuery: "host=" + strings.ReplaceAll(url.QueryEscape(h.sockets(c.Name)), "%2F", "/") + fmt.Sprintf("&port=%d", c.SocketPort())}
	return u.String()
}

// processes are those that were last started for a clone, and may have exited. processes.json records them for the
// next supervisor.
type processes struct {
	Mount  *process.Process `json:"mount,omitempty"`
	Server *process.Process `json:"server,omitempty"`
}
