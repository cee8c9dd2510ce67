package machine

import (
	"bytes"
	"cmp"
	"context"
	"crypto/rand"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"time"

	"everpage/cmd/compute/clone"
	"everpage/cmd/compute/inquiry"
	"everpage/cmd/compute/mountserver"
	"everpage/cmd/compute/postmaster"
	"everpage/cmd/compute/primary"
	"everpage/cmd/internal/keptfiles"
	"everpage/cmd/internal/session"
	"everpage/cmd/target"
	"everpage/pageapi"
	"everpage/pageapi/attachwait"
	pb "everpage/pageapi/pagepb/everpage/v1"
	"everpage/wal/disk"
	"everpage/wal/pg"
	"everpage/wal/retry"
	"everpage/wal/stream"
)

// This file creates the server whose base backup begins a new database. It admits no client, so an interrupted creation loses
// nothing.

const (
	seedMark  = "# Only the nodes may log in until the database is created.\n"
	seedHBA   = seedMark + "host replication,postgres " + pageapi.SeedRole + " all scram-sha-256\n" + seedLocal
	seedLocal = "local postgres postgres trust\n" // only the account can enter the directory of its socket

	// firstHBA takes the type of the connections from other machines.
	firstHBA = `# A line for the database "replication" admits standbys and pg_basebackup, and turns full_page_writes on.
# TYPE  DATABASE  USER  ADDRESS   METHOD
local   all       all             peer
host    all       all   samehost  scram-sha-256
%-7s all       all   all       scram-sha-256
`
	// The mount logs in as postgres, to report the configuration and the sort order. Another account needs these for that.
	accountHBA   = "local   all          postgres       peer map=server\n"
	accountIdent = "server  postgres  postgres\nserver  %q  postgres\n"
)

// admitClients gives the successor of a seed its access rules and its certificate.
func (m *Machine) admitClients(ctx context.Context, pages *pageapi.Client, root *os.Root) error {
	content, err := root.ReadFile("pg_hba.conf")
	if err != nil || !bytes.Contains(content, []byte(seedMark)) { // the server says what is wrong with it
		return nil
	}
	hasTLS, err := m.enableTLS(ctx, pages, root)
	if err != nil {
		return err
	}
	rules := fmt.Sprintf(firstHBA, "host")
	if hasTLS {
		rules = fmt.Sprintf(firstHBA, "hostssl")
	}
	if m.Account.Name != "postgres" {
		rules = accountHBA + rules
		if err := replaceFile(root, "pg_ident.conf", fmt.Appendf(nil, accountIdent, m.Account.Name)); err != nil {
			return err
		}
	}
	if err := replaceFile(root, "pg_hba.conf", []byte(rules)); err != nil {
		return err
	}
	return turnImagesOff(root)
}

// turnImagesOff requires that the rules of the seed, which admit replication, are gone.
func turnImagesOff(root *os.Root) error {
	settings, err := root.ReadFile("postgresql.conf")
	if err != nil {
		return err
	}
	if err := replaceFile(root, keptfiles.ImagesFile, []byte(keptfiles.ImagesOff)); err != nil {
		return err
	}
	include := pg.SettingLine("include_if_exists", keptfiles.ImagesFile)
	return replaceFile(root, "postgresql.conf", slices.Concat([]byte(include), settings))
}

// walLayout is how a new database writes its WAL, in bytes.
type walLayout struct{ segment, max, slots int64 }

// layoutFor derives that from a limit, and the free space of its file system.
func layoutFor(limit, free int64) walLayout {
	const megabyte, roomyLimit = 1 << 20, 1 << 30
	l := walLayout{segment: 16 * megabyte, max: min((limit-64*megabyte)/5, 8<<30), slots: mountserver.RetainedWAL(limit, free)}
	if limit < roomyLimit {
		l.segment = megabyte
	}
	l.max = max(l.max, 2*l.segment)
	return l
}

// LeastDisk is the smallest limit of a new database.
const LeastDisk = 96 << 20

type seed struct {
	m        *Machine
	bin      string
	systemID uint64
	server   *postmaster.Child // nil until it is started
	sockets  string            // a private directory, while it is started
	log      bytes.Buffer
}

// Seed implements primary.Machine.
func (m *Machine) Seed(ctx context.Context, nodePassword string) (_ primary.Seed, err error) {
	s := &seed{m: m}
	defer func() {
		if err != nil {
			err = errors.Join(err, s.Close())
		}
	}()
	s.bin, err = clone.NewestServer(ctx, m.Bin)
	if err != nil {
		return nil, err
	}
	if err := m.tryOptions(s.bin); err != nil {
		return nil, err
	}
	password, err := m.superuserPassword()
	if err != nil {
		return nil, err
	}
	free, err := disk.Free(m.Dir)
	if err != nil {
		return nil, err
	}
	layout := layoutFor(m.Disk, int64(free))
	if err := m.Account.Owner().Claim(s.dir()); err != nil {
		return nil, err
	}
	initdb := []string{
		"-D", s.dir(), "-U", "postgres", "--auth=reject", "--encoding=UTF8", "--data-checksums", "--no-sync", fmt.Sprint("--wal-segsize=", layout.segment>>20),
	}
	if m.Locale != "" {
		initdb = append(initdb, "--locale="+m.Locale)
	}
	if err := run(m.command(s.bin, "initdb", initdb...), ""); err != nil {
		return nil, err
	}
	single := m.command(s.bin, "postgres", "--single", "-F", "-D", s.dir(), "-c", "exit_on_error=on", "-c", "log_min_error_statement=panic", "postgres")
	if err := run(single, rolesScript(password, nodePassword)); err != nil {
		return nil, err
	}
	return s, m.Account.Owner().Do(func() error { return s.configure(layout) })
}

func (s *seed) dir() string { return s.m.path(seedDir) }

// superuserPassword reads the user's file, or else our own, which it generates.
func (m *Machine) superuserPassword() (string, error) {
	if m.PasswordFile != "" {
		return stream.ReadPassword(m.PasswordFile)
	}
	path := m.path(passwordFile)
	if _, err := os.Lstat(path); errors.Is(err, fs.ErrNotExist) {
		if err := disk.Replace(path, []byte(rand.Text()+"\n")); err != nil {
			return "", err
		}
	}
	m.Log.Info("the password of the role postgres is in a file; keep a copy of it elsewhere", "file", path)
	return stream.ReadPassword(path)
}

// rolesScript has a statement on each line, as single-user mode requires.
func rolesScript(superuserPassword, nodePassword string) string {
	lines := []string{
		"ALTER ROLE postgres PASSWORD " + session.Literal(superuserPassword),
		"CREATE ROLE " + pageapi.SeedRole + " LOGIN REPLICATION PASSWORD " + session.Literal(nodePassword),
		"GRANT pg_read_all_stats TO " + pageapi.SeedRole,
	}
	for _, privilege := range stream.ConfigurationPrivileges() {
		lines = append(lines, "GRANT "+privilege+" TO "+pageapi.SeedRole)
	}
	return strings.Join(lines, "\n") + "\n"
}

func run(cmd *exec.Cmd, input string) error {
	var output bytes.Buffer
	cmd.Stdin, cmd.Stderr = strings.NewReader(input), &output
	if err := postmaster.Run(cmd); err != nil {
		return err
	}
	if !cmd.ProcessState.Success() {
		return fmt.Errorf("%s: %s: %s", filepath.Base(cmd.Path), cmd.ProcessState, bytes.TrimSpace(output.Bytes()))
	}
	return nil
}

// configure writes the settings and the access rules, and reads the system identifier.
func (s *seed) configure(layout walLayout) error {
	conf := filepath.Join(s.dir(), "postgresql.conf")
	content, err := os.ReadFile(conf)
	if err != nil {
		return err
	}
	if host, _ := s.m.listenAddress(); host == "*" { // for a server that this command does not start
		content = withSetting(content, "listen_addresses", host)
	}
	content = append(content, "\n# Flushes take a round trip and do not overlap, so concurrent commits wait a moment to share one\n"...)
	content = withSetting(content, "commit_delay", "200")
	content = withSetting(content, "commit_siblings", "1")
	content = append(content, "\n# Derived from --disk\n"...)
	for _, setting := range []struct {
		name  string
		bytes int64
	}{{"max_wal_size", layout.max}, {"min_wal_size", max(layout.max/4, 2*layout.segment)}, {"max_slot_wal_keep_size", layout.slots}} {
		content = withSetting(content, setting.name, fmt.Sprint(setting.bytes>>20, "MB"))
	}
	if err := os.WriteFile(conf, content, 0o600); err != nil {
		return err
	}
	if err := os.WriteFile(filepath.Join(s.dir(), "pg_hba.conf"), []byte(seedHBA), 0o600); err != nil {
		return err
	}
	control, err := clone.ReadControl(s.dir())
	s.systemID = control.SystemID
	return err
}

// SystemID implements primary.Seed.
func (s *seed) SystemID() uint64 { return s.systemID }

// Start implements primary.Seed.
func (s *seed) Start(ctx context.Context) (err error) {
	s.sockets, err = os.MkdirTemp("", "everpage-seed-")
	if err != nil {
		return err
	}
	if owner := s.m.Account.Owner(); owner != nil {
		if err := os.Chown(s.sockets, owner.UID, owner.GID); err != nil {
			return err
		}
	}
	// These are the defaults. The successor would inherit higher limits.
	forBaseBackup := []string{"-k", s.sockets, "-c", "wal_level=replica", "-c", "max_wal_senders=10", "-c", "max_replication_slots=10"}
	ownRules := []string{"-c", "hba_file=" + filepath.Join(s.dir(), "pg_hba.conf")} // the user's may admit clients, and not the nodes
	cmd := s.m.command(s.bin, "postgres", slices.Concat(s.m.arguments(s.dir()), forBaseBackup, ownRules)...)
	cmd.Stdout, cmd.Stderr = &s.log, &s.log
	server, err := postmaster.Start(cmd)
	if err != nil {
		return err
	}
	s.server = server
	for postmaster.PIDFileIn(s.dir()).Read().Status != "ready" {
		if server.HasExited() {
			return cmp.Or(s.m.checkPort(), fmt.Errorf("%w: its server has exited: %s", primary.ErrCreation, bytes.TrimSpace(s.log.Bytes())))
		}
		if err := retry.Sleep(ctx, 10*time.Millisecond); err != nil {
			return err
		}
	}
	return nil
}

// Upload implements primary.Seed.
func (s *seed) Upload(ctx context.Context, pages *pageapi.Client) error {
	if _, err := attachwait.Wait(ctx, pages, &pb.AttachResponse{}, func(*pb.FollowStatus) {}); err != nil {
		return fmt.Errorf("the base backup of the new database has failed: %w", err)
	}
	return s.m.Upload(ctx, pages)
}

// DropRole implements primary.Seed. The nodes keep the connections that they have.
func (s *seed) DropRole(ctx context.Context, pages *pageapi.Client) (pg.LSN, error) {
	_, port := s.m.listenAddress()
	port = cmp.Or(parseOptions(s.m.Options)["port"], port)
	conn, err := stream.Connect(ctx, stream.LocalConninfo(s.sockets, port, "postgres"), stream.SQL, "everpage primary")
	if err != nil {
		return 0, err
	}
	defer conn.Close()
	if _, err := conn.Query(ctx, "SET synchronous_commit = on; DROP OWNED BY "+pageapi.SeedRole+"; DROP ROLE "+pageapi.SeedRole); err != nil {
		return 0, err
	}
	position, err := inquiry.Session{Conn: conn}.Position(ctx)
	if err != nil {
		return 0, err
	}
	if _, err := s.m.resolver(pages).Resolve(ctx, target.Spec{LSN: position.LSN.String()}); err != nil {
		return 0, err
	}
	s.m.hasSeeded = true
	return position.LSN, nil
}

// Close implements primary.Seed.
func (s *seed) Close() error {
	if s.server != nil {
		s.server.Kill()
		<-s.server.Exited()
	}
	return errors.Join(os.RemoveAll(s.dir()), os.RemoveAll(s.sockets))
}
