package main

import (
	"context"
	"errors"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"syscall"
	"time"

	"everpage/deploy/postgres"
	"everpage/deploy/test/pgtest"
	"everpage/wal/disk"
	"everpage/wal/pg"
)

// fetchBackrest unpacks Debian's pgbackrest into the cache directory, without installing it.
func (b *bench) fetchBackrest(ctx context.Context) (string, error) {
	if path, err := exec.LookPath("pgbackrest"); err == nil {
		return path, nil
	}
	cache, err := postgres.CacheDir(ctx)
	if err != nil {
		return "", err
	}
	dir := filepath.Join(cache, "pgbackrest")
	path := filepath.Join(dir, "usr", "bin", "pgbackrest")
	if _, err := os.Stat(path); err == nil {
		return path, check(ctx, path)
	}
	tmp, err := os.MkdirTemp(b.work, "deb")
	if err != nil {
		return "", err
	}
	if err := os.Chmod(tmp, 0o777); err != nil { // apt downloads as its own user
		return "", err
	}
	cmd := exec.CommandContext(ctx, "apt-get", "-q", "download", "pgbackrest")
	cmd.Dir = tmp
	if out, err := cmd.CombinedOutput(); err != nil {
		return "", fmt.Errorf("apt-get download pgbackrest: %w: %s", err, out)
	}
	debs, err := filepath.Glob(filepath.Join(tmp, "*.deb"))
	if err != nil || len(debs) != 1 {
		return "", fmt.Errorf("apt-get download left %d packages: %v", len(debs), err)
	}
	if out, err := exec.CommandContext(ctx, "dpkg-deb", "-x", debs[0], dir).CombinedOutput(); err != nil {
		return "", fmt.Errorf("unpack %s: %w: %s", debs[0], err, out)
	}
	return path, check(ctx, path)
}

// check finds out whether a program starts: its libraries may be missing.
func check(ctx context.Context, path string) error {
	if out, err := exec.CommandContext(ctx, path, "version").CombinedOutput(); err != nil {
		return fmt.Errorf("%s version: %w: %s", path, err, out)
	}
	return nil
}

// pgBackRest keeps a repository on the same disk, with two processes and zstd at its default level.
type pgBackRest struct {
	binary, dir string
	primary     *pgtest.Server
	settings    string // further lines of its configuration
}

func (p *pgBackRest) options() []string {
	return []string{"--config=" + filepath.Join(p.dir, "pgbackrest.conf"), "--stanza=bench"}
}

// configure writes the configuration, with the lines that describe the repository and the processes.
func (p *pgBackRest) configure(repository string) error {
	conf := fmt.Sprintf(`[global]
%[5]s
repo1-retention-full=2
lock-path=%[1]s/lock
log-path=%[1]s
spool-path=%[1]s/spool
log-level-console=warn
log-level-file=off
compress-type=zst
start-fast=y
[bench]
pg1-path=%[2]s
pg1-port=%[3]d
pg1-socket-path=%[4]s
pg1-user=postgres
`, p.dir, p.primary.DataDir(), p.primary.Port(), p.primary.SocketDir(), repository+p.settings)
	return os.WriteFile(filepath.Join(p.dir, "pgbackrest.conf"), []byte(conf), 0o644)
}

// start takes a full backup of a primary that runs with archive_mode on, and archives its WAL from then on.
func (p *pgBackRest) start(ctx context.Context) error {
	if err := p.primary.MakeDir(p.dir); err != nil {
		return err
	}
	if err := p.configure("repo1-path=" + p.dir + "/repo\nprocess-max=2\n"); err != nil {
		return err
	}
	if err := p.run(ctx, "stanza-create"); err != nil {
		return err
	}
	push := fmt.Sprintf("%s %s archive-push %%p", p.binary, strings.Join(p.options(), " "))
	if _, err := p.primary.SQL(ctx, "postgres", "alter system set archive_command = '"+push+"'", "select pg_reload_conf()"); err != nil {
		return err
	}
	return p.run(ctx, "--type=full", "backup")
}

func (p *pgBackRest) run(ctx context.Context, args ...string) error {
	account, err := pgtest.Credential()
	if err != nil {
		return err
	}
	cmd := exec.CommandContext(ctx, p.binary, append(p.options(), args...)...)
	cmd.Dir, cmd.Env = "/", []string{"PATH=/usr/sbin:/usr/bin:/sbin:/bin", "LC_ALL=C.UTF-8", "HOME=/"}
	cmd.SysProcAttr = &syscall.SysProcAttr{Credential: account}
	if out, err := cmd.CombinedOutput(); err != nil {
		return fmt.Errorf("pgbackrest %s: %w: %s", strings.Join(args, " "), err, out)
	}
	return nil
}

// size completes the current WAL segment, waits until it is archived, and returns the bytes in the repository.
func (p *pgBackRest) size(ctx context.Context) (float64, error) {
	// A switch does nothing in an empty segment, so something is written first.
	if _, err := p.primary.CurrentLSN(ctx); err != nil {
		return 0, err
	}
	name, err := p.primary.Value(ctx, "postgres", "select pg_walfile_name(pg_switch_wal() - 1)")
	if err != nil {
		return 0, err
	}
	ctx, cancel := context.WithTimeoutCause(ctx, 5*time.Minute, errors.New("pgBackRest has not archived the last segment"))
	defer cancel()
	err = p.primary.WaitTrue(ctx, fmt.Sprintf("select coalesce(last_archived_wal >= '%s', false) from pg_stat_archiver", name))
	return float64(disk.Used(filepath.Join(p.dir, "repo"))), err
}

// restore makes a data directory that recovers to a target when it is started.
func (p *pgBackRest) restore(ctx context.Context, data string, target pg.LSN, options ...string) error {
	if err := p.primary.MakeDir(data); err != nil {
		return err
	}
	options = append(options, "--pg1-path="+data, "--type=lsn", "--target="+target.String(), "--target-exclusive", "--target-action=promote", "restore")
	return p.run(ctx, options...)
}

// latest returns the label of the newest backup.
func (p *pgBackRest) latest() (string, error) {
	return os.Readlink(filepath.Join(p.dir, "repo", "backup", "bench", "latest"))
}

// archiving returns the usage of the primary's archiver. Archiving is synchronous, so every process of pgBackRest that
// pushes a segment descends from that one, and is counted there once it has ended.
func (p *pgBackRest) archiving(ctx context.Context) (usage, error) {
	pid, err := sqlNumber(ctx, p.primary, "select pid from pg_stat_activity where backend_type = 'archiver'")
	if err != nil {
		return usage{}, fmt.Errorf("find the archiver: %w", err)
	}
	return usageOf(int(pid))
}
