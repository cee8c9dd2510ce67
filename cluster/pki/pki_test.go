package pki

import (
	"crypto/tls"
	"crypto/x509"
	"math/big"
	"net"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"
)

var start = time.Date(2026, 3, 1, 12, 0, 0, 0, time.UTC)

func at(t time.Time) func() time.Time { return func() time.Time { return t } }

// meet connects a client with a node, and tells what each learned of the other.
func meet(t *testing.T, node, client *Credentials) (who Identity, nodeErr, clientErr error) {
	t.Helper()
	a, b := net.Pipe()
	defer a.Close()
	defer b.Close()
	done := make(chan error, 1)
	go func() {
		c := tls.Client(b, client.Client("db.example"))
		err := c.Handshake()
		if err != nil {
			b.Close()
		}
		done <- err
	}()
	s := tls.Server(a, node.Server())
	if nodeErr = s.Handshake(); nodeErr == nil {
		who, nodeErr = node.Peer(s.ConnectionState())
	} else {
		a.Close()
	}
	return who, nodeErr, <-done
}

func must[T any](v T, err error) func(*testing.T) T {
	return func(t *testing.T) T {
		t.Helper()
		if err != nil {
			t.Fatal(err)
		}
		return v
	}
}

// client is somebody with a certificate of the newest authority.
func client(t *testing.T, s *Secrets, role Role, name string, life time.Duration, now time.Time) *Credentials {
	t.Helper()
	key, request, err := NewKey()
	if err != nil {
		t.Fatal(err)
	}
	leaf := must(s.Authorities[0].Issue(role, name, must(RequestedKey(request))(t), life, now))(t)
	c := must(New(key, leaf.Raw, s.Trusted(now)))(t)
	c.clock = at(now)
	return c
}

func TestWhoIsLetIn(t *testing.T) {
	s := must(NewSecrets("main", start))(t)
	node := must(s.ForNode("node1", start))(t)
	node.clock = at(start)
	reader := client(t, s, Reader, "ann", 24*time.Hour, start)
	if who, nerr, cerr := meet(t, node, reader); nerr != nil || cerr != nil || who.Role != Reader || who.Name != "ann" {
		t.Fatalf("a reader is %s: %v, %v", who, nerr, cerr)
	}
	newcomer := Pinned(s.NewToken(start).Authority)
	newcomer.clock = at(start)
	if who, nerr, cerr := meet(t, node, newcomer); nerr != nil || cerr != nil || who.Role != Nobody {
		t.Fatalf("who has a token only is %s: %v, %v", who, nerr, cerr)
	}

	other := must(NewSecrets("main", start))(t)
	fooled := Pinned(other.NewToken(start).Authority)
	fooled.clock = at(start)
	if _, _, err := meet(t, node, fooled); err == nil || !strings.Contains(err.Error(), "not the cluster that the token is for") {
		t.Fatalf("a token is shown to another cluster than its own: %v", err)
	}
	stranger := client(t, other, Admin, "eve", 24*time.Hour, start)
	if _, _, err := meet(t, node, stranger); err == nil || !strings.Contains(err.Error(), "another authority") {
		t.Fatalf("a client trusts a node of another authority: %v", err)
	}
	chain, err := other.Authorities[0].Issue(Admin, "eve", node.now.Load().own.Leaf.PublicKey, time.Hour, start)
	if err != nil {
		t.Fatal(err)
	}
	if _, err := node.Peer(tls.ConnectionState{PeerCertificates: append(chainOf(chain), chainOf(chain)...)}); err == nil {
		t.Fatal("a node takes a certificate of another authority")
	}

	// A reader can't pose as a node.
	if _, _, err := meet(t, reader, client(t, s, Reader, "bob", time.Hour, start)); err == nil || !strings.Contains(err.Error(), "not a node") {
		t.Fatalf("a reader passes for a node: %v", err)
	}

	// Expired, not valid yet, revoked.
	node.clock = at(start.Add(25 * time.Hour))
	if _, nerr, _ := meet(t, node, reader); nerr == nil || !strings.Contains(nerr.Error(), `"ann" expired at 2026-03-02`) {
		t.Fatalf("an expired certificate: %v", nerr)
	}
	node.clock = at(start.Add(-time.Hour))
	if _, nerr, _ := meet(t, node, reader); nerr == nil || !strings.Contains(nerr.Error(), "check the system clocks") {
		t.Fatalf("a certificate of the future: %v", nerr)
	}
	node.clock = at(start)
	who, _, _ := meet(t, node, reader)
	if err := who.Check(); err != nil {
		t.Fatal(err)
	}
	node.Revoke([]string{Serial(reader.now.Load().own.Leaf)})
	if err := who.Check(); err == nil || !strings.Contains(err.Error(), "revoked") {
		t.Fatalf("a connection goes on whose certificate was revoked: %v", err)
	}
	if _, nerr, _ := meet(t, node, reader); nerr == nil {
		t.Fatal("a revoked certificate lets in")
	}
}

// Certificates that were lent, also through each other, end with the one that was shown first.
func TestLentCertificateEndsWithItsLender(t *testing.T) {
	s := must(NewSecrets("main", start))(t)
	node := must(s.ForNode("node1", start))(t)
	node.clock = at(start)
	first := client(t, s, Reader, "ann", 2*time.Hour, start).now.Load().own.Leaf
	peer := func(leaf *x509.Certificate) (Identity, error) {
		return node.Peer(tls.ConnectionState{PeerCertificates: chainOf(leaf)})
	}
	lent := first
	for range 2 {
		lent = must(s.Authorities[0].IssueFor(must(peer(lent))(t), first.PublicKey, 24*time.Hour, start))(t)
	}
	if !lent.NotAfter.Equal(first.NotAfter) {
		t.Errorf("it expires at %s, its lender at %s", lent.NotAfter, first.NotAfter)
	}
	connected := must(peer(lent))(t)
	node.Revoke([]string{Serial(first)})
	if _, err := peer(lent); err == nil || connected.Check() == nil {
		t.Errorf("after the revocation of its lender: %v for a new connection, %v for an open one", err, connected.Check())
	}
}

// Other authorities use serials of up to 20 bytes, which are looked up among the revoked ones like any other.
func TestSerial(t *testing.T) {
	for _, text := range []string{"000f" + strings.Repeat("a", 28), strings.Repeat("7f", 20)} {
		n, _ := new(big.Int).SetString(text, 16)
		if got := Serial(&x509.Certificate{SerialNumber: n}); got != text {
			t.Errorf("got %s, want %s", got, text)
		}
	}
}

// TestRotatedAuthority: clients of the old authority get in for as long as it is trusted, and reach nodes without knowing the new one.
func TestRotatedAuthority(t *testing.T) {
	first := must(NewSecrets("main", start))(t)
	node := must(first.ForNode("node1", start))(t)
	old := client(t, first, Reader, "old", 365*24*time.Hour, start)
	second := must(first.RotateAuthority("main", 30*24*time.Hour, start))(t)
	if err := node.Renew(second, "node1", start); err != nil {
		t.Fatal(err)
	}
	fresh := client(t, second, Reader, "fresh", 365*24*time.Hour, start)
	for _, c := range []struct {
		day int
		old bool
	}{{1, true}, {31, false}} {
		now := start.Add(time.Duration(c.day) * 24 * time.Hour)
		node.clock, old.clock, fresh.clock = at(now), at(now), at(now)
		if next := second.NextChange(now); !next.IsZero() && next.Before(now) {
			t.Fatalf("the next change is at %s, and it is %s", next, now)
		}
		if err := node.Renew(second, "node1", now); err != nil {
			t.Fatal(err)
		}
		_, nerr, cerr := meet(t, node, old)
		if ok := nerr == nil && cerr == nil; ok != c.old {
			t.Errorf("day %d: the old certificate lets in: %v (%v, %v)", c.day, ok, nerr, cerr)
		}
		if _, nerr, cerr = meet(t, node, fresh); nerr != nil || cerr != nil {
			t.Errorf("day %d: the new certificate: %v, %v", c.day, nerr, cerr)
		}
	}
	if d := must(first.Digest())(t); d == must(second.Digest())(t) {
		t.Error("other secrets have the same digest")
	}
}

// TestOrganisationsOwnCertificates: a certificate of an organisation's own authority needs a name that has a role.
func TestOrganisationsOwnCertificates(t *testing.T) {
	s := must(NewSecrets("main", start))(t)
	node := must(s.ForNode("node1", start))(t)
	node.clock = at(start)
	company := must(NewAuthority("company", start))(t)
	dir := t.TempDir()
	write := func(name string) Files {
		key, _, err := NewKey()
		if err != nil {
			t.Fatal(err)
		}
		leaf := must(company.Issue(Admin, name, key.Public(), time.Hour, start))(t)
		path := filepath.Join(dir, name)
		if err := os.WriteFile(path, must(EncodePEM(key, leaf.Raw, [][]byte{company.Certificate}))(t), 0o600); err != nil {
			t.Fatal(err)
		}
		return Files{Certificate: path}
	}
	if err := node.Outside(write("node"), map[string]Role{"ann": Reader}); err != nil {
		t.Fatal(err)
	}
	peer := func(name string) (Identity, error) {
		c := must(Load(write(name)))(t)
		return node.Peer(tls.ConnectionState{PeerCertificates: chainOf(c.now.Load().own.Leaf)})
	}
	if who, err := peer("ann"); err != nil || who.Role != Reader {
		t.Errorf("ann is %s: %v; her certificate says admin, the node's list reader", who, err)
	}
	if _, err := peer("eve"); err == nil || !strings.Contains(err.Error(), "--tls-roles") {
		t.Errorf("a certificate without a role in the list: %v", err)
	}
}

// Files that were saved on Windows and then concatenated have a byte order mark before each block.
func TestPEMWithByteOrderMarks(t *testing.T) {
	company := must(NewAuthority("company", start))(t)
	key, _, err := NewKey()
	if err != nil {
		t.Fatal(err)
	}
	leaf := must(company.Issue(Admin, "ann", key.Public(), time.Hour, start))(t)
	plain := must(EncodePEM(key, leaf.Raw, [][]byte{company.Certificate}))(t)
	saved := strings.NewReplacer("-----BEGIN", "\ufeff-----BEGIN", "\n", "\r\n").Replace(string(plain))
	certificates, private, err := parsePEM([]byte(saved))
	if err != nil || len(certificates) != 2 || !certificates[0].Equal(leaf) || !key.Equal(private) {
		t.Errorf("%d certificates, key of type %T, error %v", len(certificates), private, err)
	}
}

func TestSealedText(t *testing.T) {
	s := must(NewSecrets("main", start))(t)
	const text = "host=db user=replicator password='very secret'"
	sealed := must(s.SealText(text))(t)
	if strings.Contains(sealed, "secret") || !IsSealed(sealed) || sealed != must(s.SealText(text))(t) || sealed == must(s.SealText(text+" "))(t) {
		t.Fatalf("sealed: %q", sealed)
	}
	if got := must(s.OpenText(sealed))(t); got != text {
		t.Fatalf("opened: %q", got)
	}
	if got := must(s.OpenText(text))(t); got != text {
		t.Fatalf("a text that was never sealed became %q", got)
	}
	if _, err := must(NewSecrets("main", start))(t).OpenText(sealed); err == nil {
		t.Fatal("another cluster opens it")
	}
	if _, err := s.OpenText(sealed[:len(sealed)-2] + "AA"); err == nil {
		t.Fatal("a damaged text is opened")
	}
	next := s.RotateKeys()
	if got := must(next.OpenText(sealed))(t); got != text {
		t.Errorf("after the key was changed: %q", got)
	}
	again := must(next.SealText(text))(t)
	if _, err := s.OpenText(again); err == nil {
		t.Error("who has the key before opens what is encrypted after it")
	}
	for range 3 * keptSeals {
		next = next.RotateKeys()
	}
	if _, err := next.OpenText(sealed); err == nil || len(next.OldSeals) != keptSeals {
		t.Errorf("%d old keys are kept", len(next.OldSeals))
	}
}

func TestTokens(t *testing.T) {
	s := must(NewSecrets("main", start))(t)
	token := s.NewToken(start)
	if got, err := ParseToken(" " + token.String() + "\n"); err != nil || got != token {
		t.Fatalf("%v, %v", got, err)
	}
	if got, err := ParseToken("\ufeff" + token.String() + "\r\n"); err != nil || got != token {
		t.Fatalf("with a byte order mark: %v, %v", got, err)
	}
	for _, bad := range []string{"", "x", token.Secret, token.String() + "0", strings.ToUpper(token.String())} {
		if _, err := ParseToken(bad); err == nil {
			t.Errorf("%q is a token", bad)
		}
	}
}

func chainOf(c *x509.Certificate) []*x509.Certificate { return []*x509.Certificate{c} }

// A TLS client that knows nothing of roles verifies a node by CA and name, and accepts no client certificate in its place.
func TestStockVerification(t *testing.T) {
	s := must(NewSecrets("main", start))(t)
	impostor := client(t, s, Admin, ServerName, time.Hour, start).now.Load()
	leafOf := func(node string) *x509.Certificate { return must(s.ForNode(node, start))(t).now.Load().own.Leaf }
	for _, c := range []struct {
		leaf *x509.Certificate
		name string
		ok   bool
	}{
		{leafOf("node1"), ServerName, true},
		{leafOf("node1"), "node1", true},
		{leafOf("node1"), "node2", false},
		{leafOf("nœud 1"), ServerName, true},
		{impostor.own.Leaf, ServerName, false},
	} {
		if _, err := c.leaf.Verify(x509.VerifyOptions{Roots: impostor.roots, DNSName: c.name, CurrentTime: start}); (err == nil) != c.ok {
			t.Errorf("%s as %s: %v", c.leaf.Subject, c.name, err)
		}
	}
}

func TestLimitedCertificate(t *testing.T) {
	now := time.Now()
	secrets, err := NewSecrets("test", now)
	if err != nil {
		t.Fatal(err)
	}
	node, err := secrets.ForNode("node1", now)
	if err != nil {
		t.Fatal(err)
	}
	key, _, err := NewKey()
	if err != nil {
		t.Fatal(err)
	}
	limit := Identity{Role: Reader, Name: "app", Sources: []string{"shop", "billing"}}
	leaf, err := secrets.Authorities[0].IssueFor(limit, key.Public(), time.Hour, now)
	if err != nil {
		t.Fatal(err)
	}
	client, err := New(key, leaf.Raw, secrets.Trusted(now))
	if err != nil {
		t.Fatal(err)
	}
	who, nodeErr, clientErr := meet(t, node, client)
	if nodeErr != nil || clientErr != nil || who.Role != Reader || !who.MaySee("billing") || !who.MaySee("shop") || who.MaySee("default") || who.MaySee("bill") {
		t.Errorf("%+v, %v, %v", who, nodeErr, clientErr)
	}
	if role, err := ParseRole(strings.Join(leaf.Subject.OrganizationalUnit, "")); err == nil {
		t.Errorf("an older release takes it for an unlimited %s", role)
	}
	for _, limit.Role = range []Role{Admin, Node} {
		if _, err := secrets.Authorities[0].IssueFor(limit, key.Public(), time.Hour, now); err == nil {
			t.Errorf("the role %s can be limited", limit.Role)
		}
	}
}
