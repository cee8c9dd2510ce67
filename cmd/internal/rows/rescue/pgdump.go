package rescue

import (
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
)

// Dumper runs pg_dump on a database of the source.
type Dumper struct {
	program string
	config  *pgconn.Config
}

// NewDumper finds the pg_dump of the source's major version: in bin, which has the source's server, where packages
// install it, or on PATH. config is that of a superuser, with session.Params.
func NewDumper(ctx context.Context, bin string, major int, config *pgconn.Config, database string) (*Dumper, error) {
	for _, dir := range []string{bin, fmt.Sprintf("/usr/lib/postgresql/%d/bin", major), fmt.Sprintf("/usr/pgsql-%d/bin", major), ""} {
		program := filepath.Join(dir, "pg_dump")
		out, err := exec.CommandContext(ctx, program, "--version").Output()
		if err != nil {
			continue
		}
		var found int
		if _, err := fmt.Sscanf(string(out), "pg_dump (PostgreSQL) %d", &found); err == nil && found == major {
			d := &Dumper{program, config.Copy()}
			d.config.Database = database
			return d, nil
		}
	}
	return nil, fmt.Errorf("definitions are written by pg_dump of PostgreSQL %[1]d, which is neither in %[2]s nor on PATH: "+
		"install it (Debian and Ubuntu: postgresql-client-%[1]d; Red Hat: postgresql%[1]d)", major, bin)
}

// definitions returns the definitions of all objects of the database, in an order in which they can be created.
func (d *Dumper) definitions(ctx context.Context, encoding string) ([]*entry, error) {
	dir, err := os.MkdirTemp("", "everpage-")
	if err != nil {
		return nil, err
	}
	defer os.RemoveAll(dir)
	listener, err := net.Listen("unix", filepath.Join(dir, ".s.PGSQL.5432"))
	if err != nil {
		return nil, fmt.Errorf("could not create a socket for pg_dump: %w", err)
	}
	var relay sync.WaitGroup
	defer relay.Wait()
	defer listener.Close()
	relay.Go(func() { d.relay(ctx, listener) })

	var options []string
	escape := strings.NewReplacer(`\`, `\\`, " ", `\ `)
	for name, value := range d.config.RuntimeParams {
		options = append(options, "-c", escape.Replace(name+"="+value))
	}
	cmd := exec.CommandContext(ctx, d.program, "--format=custom", "--schema-only", "--no-subscriptions", "--no-password", "--encoding="+encoding)
	// The user's settings and passwords are meant for the destination. Unlike --dbname, PGDATABASE is never taken for a
	// connection string.
	cmd.Env = append(slices.DeleteFunc(cmd.Environ(), func(e string) bool { return strings.HasPrefix(e, "PG") }),
		"PGHOST="+dir, "PGPORT=5432", "PGUSER="+d.config.User, "PGDATABASE="+d.config.Database,
		"PGPASSFILE="+filepath.Join(dir, "none"), "PGOPTIONS="+strings.Join(options, " "))
	var stderr strings.Builder
	cmd.Stderr = &stderr
	archive, err := cmd.Output()
	if err != nil {
		return nil, fmt.Errorf("%s failed: %w: %s", d.program, err, strings.TrimSpace(stderr.String()))
	}
	return parseArchive(archive)
}

// relay connects pg_dump to the source. By itself, pg_dump would follow a link that a process of a clone has put in
// the place of the clone's socket. If the relay fails, so does pg_dump.
func (d *Dumper) relay(ctx context.Context, listener net.Listener) {
	client, err := listener.Accept()
	if err != nil {
		return
	}
	defer client.Close()
	network, address := pgconn.NetworkAddress(d.config.Host, d.config.Port)
	server, err := d.config.DialFunc(ctx, network, address)
	if err != nil {
		return
	}
	go func() {
		_, _ = io.Copy(server, client)
		server.Close()
	}()
	_, _ = io.Copy(client, server)
}
