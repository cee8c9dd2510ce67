package sim

// This file has what a cluster with certificates needs, and the events that concern them.

import (
	"context"
	"errors"
	"io/fs"
	"os"
	"path/filepath"
	"time"

	"everpage/cluster/link"
	"everpage/cluster/pki"
	"everpage/pageapi"
	pb "everpage/pageapi/pagepb/everpage/v1"
)

// wholeScript is longer than any script.
const wholeScript = 365 * 24 * time.Hour

// dialer returns the operator's way to some machines.
//
// A real operator gets the first certificate through a node's Unix socket. The simulated network cannot vouch for an
// account, so the certificate is signed here, with the authority on the disk of one of the machines.
func (w *world) dialer(machines []*machine) *link.Dialer {
	dialer := &link.Dialer{Network: w.network.Host(clientIP), Plain: func(string) bool { return w.settings.Insecure }}
	if w.settings.Insecure {
		return dialer
	}
	for _, m := range machines {
		if secrets := m.secrets(); secrets != nil {
			dialer.Own = link.Showing(w.signOperator(secrets))
			break
		}
	}
	return dialer
}

// secrets returns nil if the machine has none.
func (m *machine) secrets() *pki.Secrets {
	if m.data == "" {
		return nil
	}
	encoded, err := os.ReadFile(filepath.Join(m.data, "keys", "secrets.json"))
	if errors.Is(err, fs.ErrNotExist) {
		return nil
	}
	m.w.must(err)
	secrets, err := pki.DecodeSecrets(encoded)
	m.w.must(err)
	return secrets
}

func (w *world) signOperator(secrets *pki.Secrets) *pki.Credentials {
	key, _, err := pki.NewKey()
	w.must(err)
	certificate, err := secrets.Authorities[0].Issue(pki.Admin, "operator", key.Public(), wholeScript, time.Now())
	w.must(err)
	credentials, err := pki.New(key, certificate.Raw, secrets.Trusted(time.Now()))
	w.must(err)
	return credentials
}

// makeToken provides the join token for all further nodes, and the certificate of "everpage primary", if the cluster has certificates.
func (w *world) makeToken() {
	if w.settings.Insecure {
		return
	}
	w.settings.TokenFile = filepath.Join(w.dir, "token")
	w.await("making a join token", healLimit, func() error {
		request := &pb.MakeTokenRequest{Seconds: uint64(wholeScript / time.Second), Nodes: 100}
		response, err := ask(w, pageapi.DefaultSource, pb.AdminServiceClient.MakeToken, request)
		if err != nil {
			return err
		}
		return os.WriteFile(w.settings.TokenFile, []byte(response.Token), 0o600)
	})
	w.agentCertificate.Store(w.dialer(w.machines).Own())
}

// rotate replaces the keys, or else the authority. The old one is trusted for the rest of the script.
func (w *world) rotate(a *arguments) error {
	request := &pb.RotateSecretsRequest{Authority: a.flag("authority"), KeepSeconds: uint64(wholeScript / time.Second)}
	return tell(w, pageapi.DefaultSource, pb.AdminServiceClient.RotateSecrets, request)
}

func (w *world) issue(a *arguments) error {
	name, role := a.next(), pki.Role(a.next())
	return w.admin(pageapi.DefaultSource, func(ctx context.Context, admin pb.AdminServiceClient) (err error) {
		w.certificates[name], err = pageapi.Certificate(ctx, admin, name, role, wholeScript)
		return err
	})
}

func (w *world) revoke(a *arguments) error {
	request := &pb.RevokeCertificateRequest{Name: a.next()}
	return tell(w, pageapi.DefaultSource, pb.AdminServiceClient.RevokeCertificate, request)
}

// printAccess prints whether a node lets the holder of a certificate read pages.
func (w *world) printAccess(a *arguments) []string {
	s := a.source()
	name, m := a.next(), a.machine()
	commit, at, err := s.newestReadable()
	w.must(err)
	dialer := &link.Dialer{Network: w.network.Host(clientIP), Own: link.Showing(w.certificates[name])}
	client, err := pageapi.NewClientWith([]string{m.address()}, dialer)
	w.must(err)
	defer client.Close()
	client.UseSource(s.name)
	err = s.readAll(w.ctx, client, at, commit)
	if pageapi.CodeOf(err) == pageapi.Denied {
		return []string{name + ": denied"}
	}
	w.must(err)
	return []string{name + ": reads"}
}
