package main

import (
	"context"
	_ "embed"
	"errors"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"time"

	"everpage/deploy/test/haproxytest"
	"everpage/deploy/test/pgtest"
	"everpage/deploy/test/primarytest"
	"everpage/wal/retry"
)

//go:embed patroni.sh
var installPatroni string

// patroniPair is the baseline of a failover: two members of Patroni with a synchronous standby, and three of etcd.
type patroniPair struct {
	dir       string
	settings  string // the dynamic configuration
	etcd      [3]primarytest.Process
	members   [2]primarytest.Process
	addresses []haproxytest.Machine // of the members
}

const (
	patroniDefaults = "{synchronous_mode: true, postgresql: {use_pg_rewind: true}}"
	patroniLoopWait = 10 * time.Second // its default

	// patroniShortest has the minimums of Patroni's manual. It also shortens the 5 s for which a standby waits
	// before it connects again, since the commits of a restarted primary wait for that.
	patroniShortest = "{synchronous_mode: true, ttl: 20, loop_wait: 1, retry_timeout: 3, " +
		"postgresql: {use_pg_rewind: true, parameters: {wal_retrieve_retry_interval: 100ms}}}"
)

const patroniConfig = `scope: bench
name: member%d
restapi: {listen: "%[2]s", connect_address: "%[2]s"}
etcd3: {hosts: "%[3]s"}
bootstrap:
  dcs: %[7]s
  initdb: [data-checksums, {auth: scram-sha-256}]
postgresql:
  listen: "%[4]s"
  connect_address: "%[4]s"
  data_dir: %[5]s/data%[1]d
  pgpass: %[5]s/pgpass%[1]d
  bin_dir: %[6]s
  parameters: {unix_socket_directories: ""}
  authentication: {superuser: {username: postgres, password: %[8]q}, replication: {username: postgres, password: %[8]q}}
`

// installBaseline installs Patroni and etcd, unless they are there.
func installBaseline(ctx context.Context) error {
	if out, err := exec.CommandContext(ctx, "bash", "-c", installPatroni).CombinedOutput(); err != nil {
		return fmt.Errorf("install Patroni: %w: %s", err, out)
	}
	return nil
}

func patroniRelease(ctx context.Context) (string, error) {
	out, err := exec.CommandContext(ctx, "patroni", "--version").Output()
	if err != nil {
		return "", fmt.Errorf("patroni --version: %w", err)
	}
	return strings.TrimSpace(strings.TrimPrefix(string(out), "patroni")), nil
}

// prepare starts etcd, and writes the members' files.
func (p *patroniPair) prepare(ctx context.Context) error {
	bin, err := pgtest.Fetch(ctx, int(pgtest.DefaultMajor))
	if err != nil {
		return err
	}
	if out, err := exec.CommandContext(ctx, "install", "-d", "-o", "postgres", p.dir).CombinedOutput(); err != nil {
		return fmt.Errorf("%w: %s", err, out)
	}
	free, err := freeAddresses(10)
	if err != nil {
		return err
	}
	clients, peers := free[0:3], free[3:6]
	p.addresses = []haproxytest.Machine{{SQL: free[6], HTTP: free[7]}, {SQL: free[8], HTTP: free[9]}}
	for i, own := range p.addresses {
		config := fmt.Sprintf(patroniConfig, i, own.HTTP, strings.Join(clients, ","), own.SQL, p.dir, bin, p.settings, primarytest.Password)
		if err := os.WriteFile(p.file(i, ".yaml"), []byte(config), 0o644); err != nil {
			return err
		}
	}
	return p.startEtcd(clients, peers)
}

func (p *patroniPair) startEtcd(clients, peers []string) error {
	var cluster []string
	for i, peer := range peers {
		cluster = append(cluster, fmt.Sprintf("etcd%d=http://%s", i, peer))
	}
	for i := range p.etcd {
		name := fmt.Sprint("etcd", i)
		client, peer := "http://"+clients[i], "http://"+peers[i]
		err := p.etcd[i].Run(filepath.Join(p.dir, name+".log"), "etcd", "--name", name, "--data-dir", filepath.Join(p.dir, name),
			"--listen-client-urls", client, "--advertise-client-urls", client,
			"--listen-peer-urls", peer, "--initial-advertise-peer-urls", peer, "--initial-cluster", strings.Join(cluster, ","))
		if err != nil {
			return err
		}
	}
	return nil
}

func (p *patroniPair) kill() {
	for i := range p.members {
		p.members[i].Kill()
	}
	for i := range p.etcd {
		p.etcd[i].Kill()
	}
}

func (p *patroniPair) file(member int, extension string) string {
	return filepath.Join(p.dir, fmt.Sprint("member", member, extension))
}

func (p *patroniPair) machines() []haproxytest.Machine { return p.addresses }

func (p *patroniPair) awaitReady(ctx context.Context) (leader *primarytest.Process, _ error) {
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
		if err := retry.Sleep(ctx, time.Second); err != nil {
			return err
		}
		for i := range p.members {
			if p.leadsWithStandby(ctx, i) {
				leader = &p.members[i]
				return nil
			}
		}
		return errors.New("there is no synchronous standby")
	})
	if err != nil {
		return nil, fmt.Errorf("%w:\n%s\n%s", err, p.members[0].Log(), p.members[1].Log())
	}
	return leader, nil
}

// leadsWithStandby reports whether a member is the leader, and both its server and etcd have the other as synchronous.
func (p *patroniPair) leadsWithStandby(ctx context.Context, member int) bool {
	leader, standby := p.addresses[member], p.addresses[1-member]
	if !answersOK(ctx, "http://"+leader.HTTP+"/primary") || !answersOK(ctx, "http://"+standby.HTTP+"/synchronous") {
		return false
	}
	const query = "select count(*) from pg_stat_replication where sync_state = 'sync' and replay_lsn >= pg_current_wal_flush_lsn()"
	count, err := pgtest.Query(ctx, loginURL(leader.SQL), query)
	return err == nil && count == "1"
}

func answersOK(ctx context.Context, url string) bool {
	_, err := httpGet(ctx, url)
	return err == nil
}
