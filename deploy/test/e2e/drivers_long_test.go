//go:build long

package e2e

// This file runs the clients in deploy/test/drivers with the blocks of docs/primary.md. The page's remarks were found with
// psycopg 3.2, SQLAlchemy 2.1, Django 6.0, JDBC 42.5 with HikariCP 2.7, pgx 5.14, Active Record 6.1 with pg 1.4, asyncpg 0.31 and
// node-postgres 8.23. HikariCP needs a short validationTimeout, because it waits that long on each idle session in turn.

import (
	"encoding/pem"
	"fmt"
	"net"
	"net/http/httptest"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"testing"
	"time"

	"everpage/deploy/test/haproxytest"
	"everpage/deploy/test/internal/netns"
	"everpage/deploy/test/nodetest"
	"everpage/deploy/test/pgtest"
	"everpage/deploy/test/primarytest"
)

const (
	driversPage   = "../../../docs/primary.md"
	driversSource = "../drivers"
	driversCAFile = "everpage-ca.crt"

	driverWorkers = 4
	// driverRecovery is what the page promises, from the moment at which the machine falls silent.
	driverRecovery = time.Minute
)

// TestDriversOutliveASilentMachine silences the first host of the lists, which each new connection must then get past.
func TestDriversOutliveASilentMachine(t *testing.T) {
	drivers := installDrivers(t)
	s := newDriverSite(t)
	s.wantPrintedOptions()
	s.wantOtherAuthorityRefused(drivers)

	authority := s.exportAuthority()
	var clients []*driverClient
	for _, d := range drivers {
		clients = append(clients, s.startClient(d, s.block(d.name), authority))
	}
	for _, c := range clients {
		eventually(t, c.name+" commits", func() (bool, string) { return c.hasCommittedOn(s.network.Address(0)), "" })
	}

	noError(t, s.network.Rules(t.Context(), 0, "drop", "drop", s.network.Subnet()))
	silenced := time.Now()
	eventually(t, "all workers commit on the spare", func() (bool, string) {
		elapsed := time.Since(silenced).Round(100 * time.Millisecond)
		if elapsed > driverRecovery {
			return true, ""
		}
		clients = slices.DeleteFunc(clients, func(c *driverClient) bool {
			isBack := c.hasCommittedOn(s.network.Address(1))
			if isBack {
				t.Logf("%s: all workers have committed again after %s", c.name, elapsed)
			}
			return isBack
		})
		return len(clients) == 0, ""
	})
	for _, c := range clients {
		t.Errorf("%s: a worker has not committed again within %s", c.name, driverRecovery)
	}
}

type driverProgram struct {
	name    string // its heading on the page
	command []string
}

func installDrivers(t *testing.T) []driverProgram {
	source, err := filepath.Abs(driversSource)
	noError(t, err)
	tools := outputIn(t, source, "./tools.sh")
	built := t.TempDir()
	outputIn(t, source, "go", "build", "-o", built, "./pgx")
	classPath := built
	for _, jar := range []string{"postgresql", "HikariCP", "slf4j-api", "slf4j-nop"} {
		classPath += ":/usr/share/java/" + jar + ".jar"
	}
	outputIn(t, source, "javac", "-cp", classPath, "-d", built, "Workers.java")
	python := filepath.Join(tools, "bin", "python")
	script := filepath.Join(source, "workers.py")
	return []driverProgram{
		{"libpq", []string{python, script, "libpq"}},
		{"SQLAlchemy", []string{python, script, "sqlalchemy"}},
		{"Django", []string{python, script, "django"}},
		{"Rails", []string{"ruby", filepath.Join(source, "workers.rb")}},
		{"JDBC", []string{"java", "-cp", classPath, "Workers"}},
		{"pgx", []string{filepath.Join(built, "pgx")}},
		{"asyncpg", []string{python, script, "asyncpg"}},
		{"node-postgres", []string{"env", "NODE_PATH=" + filepath.Join(tools, "node_modules"), "node", filepath.Join(source, "workers.js")}},
	}
}

// outputIn runs a command in a directory.
func outputIn(t *testing.T, dir string, line ...string) string {
	t.Helper()
	cmd := exec.CommandContext(t.Context(), line[0], line[1:]...)
	cmd.Dir = dir
	cmd.Stderr = t.Output()
	out, err := cmd.Output()
	noError(t, err)
	return strings.TrimSpace(string(out))
}

// driverSite has the holder on machine 0 and the spare on machine 1. The node, HAProxy and the clients are on the host.
type driverSite struct {
	*managed
	network   *netns.Network
	page      string
	hostsFile string // resolves the page's names for the clients
	proxyPort string
}

func newDriverSite(t *testing.T) *driverSite {
	const machines = 2
	network, err := netns.New(t.Context(), os.Getpid()%10000, machines)
	noError(t, err)
	t.Cleanup(func() { noError(t, network.Close()) })
	s := &driverSite{managed: managedWithoutNodes(t), network: network, page: textOfFile(t, driversPage)}
	node := nodetest.New(t, nodetest.Config{Binary: everpage, Data: filepath.Join(t.TempDir(), "node"), Args: s.args, Host: network.Host()})
	s.nodes = append(s.nodes, node)
	s.useMajor(int(pgtest.DefaultMajor))
	s.makeToken()

	var backends []haproxytest.Machine
	for i := range machines {
		backend := haproxytest.Machine{SQL: network.Address(i) + ":5432", HTTP: network.Address(i) + ":8008"}
		backends = append(backends, backend)
		c := s.newAgentIn(sharedDirectory(t), backend.SQL)
		c.Wrapper = network.Enter(i)
		period := slices.Index(c.Args, "--failover-after")
		c.Args = slices.Delete(c.Args, period, period+2) // the page's promise is for the default
		c.Args = append(c.Args, "--http", backend.HTTP, "--alias", "proxy.example,db1.example,db2.example")
	}
	s.createOn(s.agents[0])
	s.startSpare(s.agents[1])
	s.must("create role app login password 'secret'", "create database shop owner app")
	mustQuery(t, strings.Replace(s.url(), "/postgres?", "/shop?", 1), "create table work (worker int); alter table work owner to app")

	proxy, err := haproxytest.Start(t.Context(), t.TempDir(), backends...)
	noError(t, err)
	t.Cleanup(proxy.Stop)
	proxyHost, proxyPort, err := net.SplitHostPort(proxy.Address)
	noError(t, err)
	s.proxyPort = proxyPort
	s.hostsFile = filepath.Join(t.TempDir(), "hosts")
	hosts := fmt.Sprintf("%s proxy.example\n%s db1.example\n%s db2.example\n", proxyHost, network.Address(0), network.Address(1))
	noError(t, os.WriteFile(s.hostsFile, []byte(hosts), 0o644))
	return s
}

// block returns the first code block below a heading of the page.
func (s *driverSite) block(heading string) string {
	s.t.Helper()
	_, section, _ := strings.Cut(s.page, "\n### "+heading+"\n")
	section, _, _ = strings.Cut(section, "\n##")
	match := regexp.MustCompile("(?s)```\\w+\n(.*?)```").FindStringSubmatch(section)
	if match == nil {
		s.t.Fatalf("the page has no block below the heading %q", heading)
	}
	return match[1]
}

// wantPrintedOptions requires that the page's URL for libpq has the parameters of the one that status prints.
func (s *driverSite) wantPrintedOptions() {
	status := s.node().Must(s.t, "status")
	match := regexp.MustCompile(`(?m)^url +\S+(\?\S+)$`).FindStringSubmatch(status)
	if match == nil || !strings.Contains(s.block("libpq"), match[1]+"&") {
		s.t.Errorf("the page's URL for libpq differs from that of status:\n%s", status)
	}
}

// exportAuthority runs the page's commands, and returns the file that they make.
func (s *driverSite) exportAuthority() []byte {
	dir := s.t.TempDir()
	script := strings.ReplaceAll(s.block("TLS"), "node1# ", "")
	path := filepath.Dir(everpage) + ":" + os.Getenv("PATH")
	outputIn(s.t, dir, "env", "PATH="+path, "EVERPAGE_SERVER="+s.servers(), "bash", "-ec", script)
	authority := textOfFile(s.t, filepath.Join(dir, driversCAFile))
	if strings.Contains(authority, "PRIVATE KEY") {
		s.t.Error("the file of the CA has a private key")
	}
	return []byte(authority)
}

// wantOtherAuthorityRefused proves that each block makes its driver verify the server.
func (s *driverSite) wantOtherAuthorityRefused(drivers []driverProgram) {
	stranger := httptest.NewTLSServer(nil)
	stranger.Close()
	other := pem.EncodeToMemory(&pem.Block{Type: "CERTIFICATE", Bytes: stranger.Certificate().Raw})
	// JDBC does not say why it found no server.
	refusal := regexp.MustCompile(`certificate verify failed|unable to verify|unknown authority|Could not find a server`)
	for _, d := range drivers {
		// Some drivers report only the error of the last host, so that must be the holder.
		settings := strings.ReplaceAll(s.block(d.name), "db2.example", "db1.example")
		c := s.startClient(d, settings, other)
		eventually(s.t, d.name+" refuses the server", func() (bool, string) { return refusal.MatchString(c.Log()), "" })
		c.Kill()
		if strings.Contains(c.Log(), "committed on") {
			s.t.Errorf("%s has committed on a server that it cannot trust", d.name)
		}
	}
}

type driverClient struct {
	primarytest.Process
	name string
}

func (s *driverSite) startClient(d driverProgram, settings string, authority []byte) *driverClient {
	t := s.t
	dir := t.TempDir()
	settings = strings.ReplaceAll(settings, "proxy.example:5432", "proxy.example:"+s.proxyPort)
	noError(t, os.WriteFile(filepath.Join(dir, "settings"), []byte(settings), 0o644))
	noError(t, os.WriteFile(filepath.Join(dir, driversCAFile), authority, 0o644))
	withHosts := []string{"unshare", "--mount", "sh", "-c", `mount --bind "$0" /etc/hosts && exec "$@"`, s.hostsFile}
	inDirectory := []string{"env", "--chdir", dir, "STATEMENTS=" + workerStatements()}
	c := &driverClient{name: d.name}
	noError(t, c.Run(filepath.Join(dir, "log"), slices.Concat(withHosts, inDirectory, d.command)...))
	t.Cleanup(func() {
		c.Kill()
		if t.Failed() {
			log := c.Log()
			t.Logf("output of %s:\n%s", c.name, log[max(0, len(log)-2000):])
		}
	})
	return c
}

// workerStatements has a line for each worker. When the machine falls silent, those that sleep are most likely waiting
// for an answer. The others send a statement that is never acknowledged, which keepalives do not detect.
func workerStatements() string {
	const format = "insert into work select %d from pg_sleep(%d) returning worker || ' committed on ' || host(inet_server_addr())"
	var statements []string
	for worker := range driverWorkers {
		statements = append(statements, fmt.Sprintf(format, worker, worker%2*2))
	}
	return strings.Join(statements, "\n")
}

// hasCommittedOn reports whether each worker has had a commit confirmed by the server at an address.
func (c *driverClient) hasCommittedOn(address string) bool {
	log := c.Log()
	for worker := range driverWorkers {
		if !strings.Contains(log, fmt.Sprintf("%d committed on %s", worker, address)) {
			return false
		}
	}
	return true
}
