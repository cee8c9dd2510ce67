package link

import (
	"context"
	"errors"
	"fmt"
	"io"
	"net"
	"os"
	"os/exec"
	"strings"
	"sync/atomic"
	"syscall"
	"testing"
	"time"

	"everpage/cluster/pki"
	"everpage/deploy/test/pgtest"
)

// impostorEnv has this binary listen in the place of a node, until its standard input ends.
const impostorEnv = "EVERPAGE_TEST_IMPOSTOR"

func TestMain(m *testing.M) {
	if address := os.Getenv(impostorEnv); address != "" {
		if _, err := ListenLocal(nil, address); err != nil {
			fmt.Println(err)
			os.Exit(1)
		}
		fmt.Println("listening")
		_, _ = io.Copy(io.Discard, os.Stdin) // ends with the test
		return
	}
	os.Exit(m.Run())
}

// nobody is an account that runs no nodes.
const nobody = 65534

// TestImpostor: who takes the place of a node that is down is not believed, unless it is the caller's own account.
func TestImpostor(t *testing.T) {
	const address = "127.0.0.1:impostor"
	cmd := exec.Command("/proc/self/exe")
	cmd.Env = append(os.Environ(), impostorEnv+"="+address)
	cmd.Dir = "/"
	other := os.Geteuid() == 0 // only root can start a process of another account
	if other {
		cmd.SysProcAttr = &syscall.SysProcAttr{Credential: &syscall.Credential{Uid: nobody, Gid: nobody}}
	}
	in, err := cmd.StdinPipe()
	if err != nil {
		t.Fatal(err)
	}
	out, err := cmd.StdoutPipe()
	if err != nil {
		t.Fatal(err)
	}
	if err := cmd.Start(); err != nil {
		t.Fatal(err)
	}
	defer func() { _ = errors.Join(in.Close(), cmd.Wait()) }()
	said := make([]byte, len("listening"))
	if _, err := io.ReadFull(out, said); err != nil || string(said) != "listening" {
		t.Fatalf("the other process says %q: %v", said, err)
	}
	c, err := DialLocal(t.Context(), address)
	if err == nil {
		c.Close()
	}
	if believed := err == nil; believed == other {
		t.Fatalf("a node of account %d is believed by account %d: %v (%v)", nobody, os.Geteuid(), believed, err)
	}
}

// TestEndOfPlain: a connection without TLS ends when TLS is required, also for Raft.
func TestEndOfPlain(t *testing.T) {
	var plain atomic.Bool
	plain.Store(true)
	d := &Door{Own: func() *pki.Credentials { return nil }, Plain: plain.Load}
	pair := func() (net.Conn, net.Conn) {
		t.Helper()
		client, served := tcpPair(t)
		if err := errors.Join(client.SetDeadline(time.Now().Add(time.Minute)), served.SetDeadline(time.Now().Add(time.Minute))); err != nil {
			t.Fatal(err)
		}
		return client, served
	}
	client, served := pair()
	if _, err := client.Write([]byte("abc")); err != nil {
		t.Fatal(err)
	}
	node, err := Nodes{Door: d}.Admit(served)
	if err != nil {
		t.Fatal(err)
	}
	b := make([]byte, 3)
	if _, err := io.ReadFull(node, b); err != nil || string(b) != "abc" {
		t.Fatalf("read %q: %v", b, err)
	}
	other, rest := pair()
	if _, err := other.Write([]byte("a")); err != nil {
		t.Fatal(err)
	}
	_, who, err := d.Admit(rest)
	if err != nil || who.Role != pki.Anybody || who.Check() != nil {
		t.Fatalf("who comes without TLS is %s: %v, %v", who, err, who.Check())
	}

	plain.Store(false)
	if err := who.Check(); !errors.Is(err, ErrPlain) {
		t.Errorf("a connection goes on without TLS: %v", err)
	}
	if _, err := client.Write([]byte("d")); err != nil {
		t.Fatal(err)
	}
	if n, err := node.Read(b); n > 0 || !errors.Is(err, ErrPlain) {
		t.Errorf("a connection of Raft goes on without TLS: %d bytes, %v", n, err)
	}
}

// TestUnknownAccount: what a command is told that reaches a node with no right to it.
func TestUnknownAccount(t *testing.T) {
	s, err := pki.NewSecrets("main", time.Now())
	if err != nil {
		t.Fatal(err)
	}
	own, err := s.ForNode("node1", time.Now())
	if err != nil {
		t.Fatal(err)
	}
	d := &Door{Own: Showing(own), Local: map[string]pki.Identity{accountName(1): pki.Known(pki.Reader, "one")}}
	if who := d.local(1); who.Role != pki.Reader {
		t.Errorf("an account with a role is %s", who)
	}
	if who := d.local(nobody); who.Role != pki.Nobody || who.Check() == nil || !strings.Contains(who.Check().Error(), "--local-roles") {
		t.Errorf("an account without a role is %s: %v", who, who.Check())
	}
	if who := d.local(uint32(os.Geteuid())); who.Role != pki.Owner {
		t.Errorf("the node's own account is %s", who)
	}
	if _, err := (&Dialer{}).Dial(context.Background(), "127.0.0.1:"+pgtest.ClosedPort()); err == nil {
		t.Error("there is a node at port 1")
	}
}
