package e2e

import (
	"bytes"
	"encoding/hex"
	"encoding/pem"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"strconv"
	"strings"
	"testing"
	"time"

	"everpage/cluster/pki"
	"everpage/wal/pg"
)

// pageAPIBlock returns the code block of docs/reference/page-api.md that contains a text.
func pageAPIBlock(t *testing.T, containing string) string {
	t.Helper()
	page := textOfFile(t, "../../../docs/reference/page-api.md")
	for _, m := range regexp.MustCompile("(?ms)^```\\w+\n(.*?)^```$").FindAllStringSubmatch(page, -1) {
		if strings.Contains(m[1], containing) {
			return m[1]
		}
	}
	t.Fatalf("docs/reference/page-api.md has no code block with %q", containing)
	return ""
}

// runPageClient runs a program in a directory.
func runPageClient(t *testing.T, dir string, args ...string) (stdout []byte, stderr string, err error) {
	cmd := exec.CommandContext(t.Context(), args[0], args[1:]...)
	var messages strings.Builder
	cmd.Dir, cmd.Stderr = dir, &messages
	stdout, err = cmd.Output()
	return stdout, messages.String(), err
}

// writeForeignCertificate writes a reader's certificate of a cluster that no node belongs to, and that cluster's CA.
func writeForeignCertificate(t *testing.T, cert, ca string) {
	t.Helper()
	authority, err := pki.NewAuthority("main", time.Now())
	noError(t, err)
	key, _, err := pki.NewKey()
	noError(t, err)
	leaf, err := authority.Issue(pki.Reader, "app", key.Public(), time.Hour, time.Now())
	noError(t, err)
	content, err := pki.EncodePEM(key, leaf.Raw, [][]byte{authority.Certificate})
	noError(t, err)
	noError(t, os.WriteFile(cert, content, 0o600))
	noError(t, os.WriteFile(ca, pem.EncodeToMemory(&pem.Block{Type: "CERTIFICATE", Bytes: authority.Certificate}), 0o600))
}

// The Go program of docs/reference/page-api.md and the Python client read the primary's pages over TLS. Each of three
// nodes stores a part of them, so the clients must route.
func TestPageAPIClients_Slow(t *testing.T) {
	t.Parallel()
	s, nodes := newPrimary(t, map[string]string{"autovacuum": "off"}), newCluster(t, 3, "--replicas", "1")
	n := nodes[0]
	attach(t, n, s)
	eventually(t, "the shards are spread over all nodes", func() (bool, string) {
		list, full := nodeList(t, n), 0
		for _, m := range list {
			full += m.Full
			if m.Full < 2 || m.Joining > 0 {
				return false, m.Name
			}
		}
		return len(list) == 3 && full == 8, strconv.Itoa(full) + " replicas"
	})

	// Nothing scans the table, so the primary sets no hint bits, and its pages equal the nodes' byte for byte.
	s.MustSQL(t, "postgres", "create extension pageinspect", "create table t (id int, v text) with (fillfactor = 10)")
	s.MustSQL(t, "postgres", "insert into t values (0, 'first')")
	rawPage := func(block string) []byte {
		page, err := hex.DecodeString(s.MustSQL(t, "postgres", "select encode(get_raw_page('t', "+block+"), 'hex')")[0][0])
		if err != nil || len(page) != pg.BlockSize {
			t.Fatalf("the primary's block %s has %d bytes: %v", block, len(page), err)
		}
		return page
	}
	early, earlyPage := caughtUp(t, n, s).String(), rawPage("0")
	s.MustSQL(t, "postgres", "insert into t select i, repeat('v', 500) from generate_series(1, 400) i")
	late, rel := caughtUp(t, n, s).String(), s.MustSQL(t, "postgres", "select pg_relation_filepath('t')")[0][0]
	var blocks []string // one of each chunk
	var latePages []byte
	for block := 0; block < 400; block += 16 {
		blocks = append(blocks, strconv.Itoa(block))
		latePages = append(latePages, rawPage(strconv.Itoa(block))...)
	}
	if bytes.HasPrefix(latePages, earlyPage) {
		t.Fatal("block 0 has not changed between the two LSNs")
	}

	dir := t.TempDir()
	checkout, err := filepath.Abs("../../..")
	noError(t, err)
	cert, foreignCert, foreignCA := filepath.Join(dir, "app.pem"), filepath.Join(dir, "foreign.pem"), filepath.Join(dir, "foreign-ca.pem")
	n.Must(t, "cert", "issue", "app", "--role", "reader", "--out", cert)
	writeForeignCertificate(t, foreignCert, foreignCA)
	reads := func(t *testing.T, want []byte, args ...string) {
		t.Helper()
		if got, stderr, err := runPageClient(t, dir, args...); err != nil || !bytes.Equal(got, want) {
			t.Errorf("%q wrote %d bytes that are not the primary's %d: %v\n%s", args, len(got), len(want), err, stderr)
		}
	}
	fails := func(t *testing.T, message string, args ...string) {
		t.Helper()
		if got, stderr, err := runPageClient(t, dir, args...); err == nil || len(got) > 0 || !strings.Contains(stderr, message) {
			t.Errorf("%q wrote %d bytes and ended with %v, want a failure with %q:\n%s", args, len(got), err, message, stderr)
		}
	}

	t.Run("Go", func(t *testing.T) {
		module := filepath.Join(dir, "readpage")
		for _, err := range []error{
			os.Symlink(checkout, filepath.Join(dir, "everpage")),
			os.Mkdir(module, 0o755),
			os.WriteFile(filepath.Join(module, "main.go"), []byte(pageAPIBlock(t, "package main")), 0o644),
		} {
			noError(t, err)
		}
		if _, stderr, err := runPageClient(t, module, "bash", "-ec", pageAPIBlock(t, "go mod init")); err != nil {
			t.Fatalf("the program does not build: %v\n%s", err, stderr)
		}
		program := filepath.Join(module, "readpage")
		reads(t, earlyPage, program, n.Address(), cert, rel, "0", early)
		for i, block := range blocks[:6] {
			reads(t, latePages[i*pg.BlockSize:][:pg.BlockSize], program, nodes[i%3].Address(), cert, rel, block, late)
		}
		fails(t, "not found", program, n.Address(), cert, rel, "16", early)
		fails(t, "another authority", program, n.Address(), foreignCert, rel, "0", late)
	})

	t.Run("Python", func(t *testing.T) {
		stubs := filepath.Join(dir, "python")
		if _, stderr, err := runPageClient(t, checkout, "pageapi/python/setup.sh", stubs); err != nil {
			t.Fatalf("setup.sh: %v\n%s", err, stderr)
		}
		getpage := func(cert, lsn string, more ...string) []string {
			program := filepath.Join(checkout, "pageapi/python/getpage.py")
			return append([]string{"env", "PYTHONPATH=" + stubs, program, "--server", n.Address(), "--tls-cert", cert, "--lsn", lsn}, more...)
		}
		reads(t, earlyPage, getpage(cert, early, rel, "0")...)
		reads(t, latePages, append(getpage(cert, late, rel), blocks...)...)
		fails(t, "CODE_NOT_FOUND", getpage(cert, early, rel, "0", "16")...)
		fails(t, "certificate verify failed", getpage(cert, late, "--tls-ca", foreignCA, rel, "0")...)
		fails(t, "is not in peer certificate", getpage(cert, late, "--tls-name", "other.example", rel, "0")...)
		fails(t, "CODE_DENIED", getpage(foreignCert, late, "--tls-ca", cert, rel, "0")...)
	})
}
