// Package pgdump runs pg_dump on a private clone: to read the definitions of a database, or to copy all of it through
// pg_restore.
//
// Neither program connects to a server itself. Each gets a socket of this process, which relays its one connection:
//
//	clone <- relay <- pg_dump | pg_restore -> relay -> a session that the caller has opened
package pgdump

import (
	"bytes"
	"context"
	"fmt"
	"io"
	"net"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"sync"

	"github.com/jackc/pgx/v5/pgconn"

	"everpage/cmd/compute/sortorder"
)

// Dumper runs pg_dump on a database of the source.
type Dumper struct {
	program string
	config  *pgconn.Config
}

// NewDumper finds the pg_dump of the source's major version, as Find does. config is that of a superuser, with
// session.Params.
func NewDumper(ctx context.Context, bin string, major int, config *pgconn.Config, database string) (*Dumper, error) {
	program, err := Find(ctx, bin, major)
	if err != nil {
		return nil, fmt.Errorf("could not write definitions: %w; install it (Debian and Ubuntu: postgresql-client-%[2]d; Red Hat: postgresql%[2]d)", err, major)
	}
	d := &Dumper{program, config.Copy()}
	d.config.Database = database
	return d, nil
}

// Find returns the pg_dump of a major version. It looks in bin unless that is empty, then wherever a clone's server may be
// installed, and on PATH.
func Find(ctx context.Context, bin string, major int) (program string, _ error) {
	var dirs []string
	add := func(dir string) {
		if dir != "" && !slices.Contains(dirs, dir) {
			dirs = append(dirs, dir)
		}
	}
	add(bin)
	add(fmt.Sprintf("/usr/lib/postgresql/%d/bin", major))
	add(fmt.Sprintf("/usr/pgsql-%d/bin", major))
	add("/usr/local/pgsql/bin")
	add(serverOnPath())
	for _, dir := range append(dirs, "") {
		program := filepath.Join(dir, "pg_dump")
		out, err := exec.CommandContext(ctx, program, "--version").Output()
		if err != nil {
			continue
		}
		var found int
		if _, err := fmt.Sscanf(string(out), "pg_dump (PostgreSQL) %d", &found); err == nil && found == major {
			return program, nil
		}
	}
	return "", fmt.Errorf("pg_dump of PostgreSQL %d is not on PATH, nor in %s", major, strings.Join(dirs, ", "))
}

// serverOnPath returns the directory in which the postgres on PATH is installed, or "".
func serverOnPath() string {
	link, err := exec.LookPath("postgres")
	if err != nil {
		return ""
	}
	server, err := filepath.EvalSymlinks(link)
	if err != nil {
		return ""
	}
	return filepath.Dir(server)
}

// User returns the role as which pg_dump connects.
func (d *Dumper) User() string { return d.config.User }

// Definitions returns an archive in the custom format, with all objects of the database and no rows.
func (d *Dumper) Definitions(ctx context.Context, encoding string) ([]byte, error) {
	var archive bytes.Buffer
	err := d.dump(ctx, &archive, "--schema-only", "--encoding="+encoding)
	return archive.Bytes(), err
}

// dump writes an archive in the custom format.
func (d *Dumper) dump(ctx context.Context, w io.Writer, args ...string) error {
	// pg_dump omits invalid indexes, so those that package sortorder has marked invalid must be unmarked. The clone has
	// not done that if the database accepted no connections, as often before it is dropped.
	if err := sortorder.Unmark(ctx, d.config); err != nil {
		return err
	}
	var options []string
	escape := strings.NewReplacer(`\`, `\\`, " ", `\ `)
	for name, value := range d.config.RuntimeParams {
		options = append(options, "-c", escape.Replace(name+"="+value))
	}
	network, address := pgconn.NetworkAddress(d.config.Host, d.config.Port)
	return relayedClient{
		program: d.program, args: append(args, "--format=custom", "--no-subscriptions"), stdout: w,
		// Unlike --dbname, PGDATABASE is never taken for a connection string.
		env:     []string{"PGUSER=" + d.config.User, "PGDATABASE=" + d.config.Database, "PGOPTIONS=" + strings.Join(options, " ")},
		connect: func(net.Conn) (net.Conn, error) { return d.config.DialFunc(ctx, network, address) },
	}.run(ctx)
}

// relayedClient is a client program of PostgreSQL whose one connection passes through this process. By itself, it would
// follow a link that a process of a clone has put in the place of the clone's socket.
type relayedClient struct {
	program   string
	args, env []string
	stdin     io.Reader
	stdout    io.Writer
	connect   func(client net.Conn) (server net.Conn, _ error)
}

// run listens on a socket in a private directory, and runs the program with that as its host.
func (c relayedClient) run(ctx context.Context) error {
	dir, err := os.MkdirTemp("", "everpage-")
	if err != nil {
		return err
	}
	defer os.RemoveAll(dir)
	listener, err := net.Listen("unix", filepath.Join(dir, ".s.PGSQL.5432"))
	if err != nil {
		return fmt.Errorf("could not create a socket for %s: %w", filepath.Base(c.program), err)
	}
	var relay sync.WaitGroup
	defer relay.Wait()
	defer listener.Close()
	relay.Go(func() { c.relay(listener) })

	cmd := exec.CommandContext(ctx, c.program, append(c.args, "--no-password")...)
	// The user's settings and passwords are not meant for the relay.
	inherited := slices.DeleteFunc(cmd.Environ(), func(e string) bool { return strings.HasPrefix(e, "PG") })
	cmd.Env = slices.Concat(inherited, c.env, []string{"PGHOST=" + dir, "PGPORT=5432", "PGPASSFILE=" + filepath.Join(dir, "none")})
	var stderr strings.Builder
	cmd.Stdin = c.stdin
	cmd.Stdout = c.stdout
	cmd.Stderr = &stderr
	if err := cmd.Run(); err != nil {
		return fmt.Errorf("%s failed: %w: %s", c.program, err, strings.TrimSpace(stderr.String()))
	}
	return nil
}

// relay serves the connection. If it fails, so does the program.
func (c relayedClient) relay(listener net.Listener) {
	client, err := listener.Accept()
	if err != nil {
		return
	}
	defer client.Close()
	server, err := c.connect(client)
	if err != nil {
		return
	}
	go func() {
		_, _ = io.Copy(server, client)
		server.Close()
	}()
	_, _ = io.Copy(client, server)
}
