package main

import (
	"context"
	_ "embed"
	"errors"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"time"

	"everpage/deploy/test/pgtest"
	"everpage/deploy/test/primarytest"
	"everpage/wal/retry"
)

//go:embed patroni.sh
var installPatroni string

// patroniPair is the baseline of a failover: two members of Patroni with a synchronous standby, and one etcd.
type patroniPair struct {
	dir       string
	etcd      primarytest.Process
	members   [2]primarytest.Process
	addresses []string // of their servers
}

const patroniConfig = `scope: bench
name: member%d
restapi: {listen: "%[2]s", connect_address: "%[2]s"}
etcd3: {host: "%[3]s"}
bootstrap:
  dcs: {synchronous_mode: true, postgresql: {use_pg_rewind: true}}
  initdb: [data-checksums, {auth: trust}]
postgresql:
  listen: "%[4]s"
  connect_address: "%[4]s"
  data_dir: %[5]s/data%[1]d
  pgpass: %[5]s/pgpass%[1]d
  bin_dir: %[6]s
  parameters: {unix_socket_directories: ""}
  authentication: {superuser: {username: postgres}, replication: {username: postgres}}
`

func (b *bench) withPatroni(ctx context.Context, run func(*patroniPair) error) (err error) {
	if out, err := exec.CommandContext(ctx, "bash", "-c", installPatroni).CombinedOutput(); err != nil {
		return fmt.Errorf("install it: %w: %s", err, out)
	}
	p := &patroniPair{dir: filepath.Join(b.work, "patroni")}
	defer func() {
		for i := range p.members {
			p.members[i].Kill()
		}
		p.etcd.Kill()
		err = errors.Join(err, os.RemoveAll(p.dir))
	}()
	if err := p.configure(ctx); err != nil {
		return err
	}
	return run(p)
}

// configure starts etcd, and writes the members' files.
func (p *patroniPair) configure(ctx context.Context) error {
	bin, err := pgtest.Fetch(ctx, int(pgtest.DefaultMajor))
	if err != nil {
		return err
	}
	if out, err := exec.CommandContext(ctx, "install", "-d", "-o", "postgres", p.dir).CombinedOutput(); err != nil {
		return fmt.Errorf("%w: %s", err, out)
	}
	var free [6]string
	for i := range free {
		free[i], err = freeAddress("127.0.0.1")
		if err != nil {
			return err
		}
	}
	client, peer, apis := "http://"+free[0], "http://"+free[1], free[2:4]
	p.addresses = free[4:]
	for i := range p.members {
		config := fmt.Sprintf(patroniConfig, i, apis[i], free[0], p.addresses[i], p.dir, bin)
		if err := os.WriteFile(p.file(i, ".yaml"), []byte(config), 0o644); err != nil {
			return err
		}
	}
	return p.etcd.Run(filepath.Join(p.dir, "etcd.log"), "etcd", "--data-dir", filepath.Join(p.dir, "etcd"), "--listen-client-urls", client,
		"--advertise-client-urls", client, "--listen-peer-urls", peer, "--initial-advertise-peer-urls", peer, "--initial-cluster", "default="+peer)
}

func (p *patroniPair) file(member int, extension string) string {
	return filepath.Join(p.dir, fmt.Sprint("member", member, extension))
}

func (p *patroniPair) url() string {
	return "postgresql://postgres@" + strings.Join(p.addresses, ",") + "/postgres?target_session_attrs=read-write&connect_timeout=2&sslmode=disable"
}

func (p *patroniPair) awaitReady(ctx context.Context) (leader *primarytest.Process, _ error) {
	const loopWait = 10 * time.Second // in which Patroni records its synchronous standby
	for i := range p.members {
		if p.members[i].Running() {
			continue
		}
		// Patroni detaches its server, which tini adopts, so that it counts as a process of that machine.
		err := p.members[i].Run(p.file(i, ".log"), "env", "-C", "/", "tini", "-s", "--",
			"setpriv", "--reuid", "postgres", "--regid", "postgres", "--init-groups", "patroni", p.file(i, ".yaml"))
		if err != nil {
			return nil, err
		}
	}
	err := repeatUntil(ctx, func(ctx context.Context) error {
		address, err := pgtest.Query(ctx, p.url(), "select '127.0.0.1:' || inet_server_port() from pg_stat_replication where sync_state = 'sync'")
		i := slices.Index(p.addresses, address)
		if err != nil || i < 0 {
			return errors.Join(fmt.Errorf("there is no synchronous standby:\n%s", p.members[0].Log()), err)
		}
		leader = &p.members[i]
		return retry.Sleep(ctx, loopWait)
	})
	return leader, err
}
