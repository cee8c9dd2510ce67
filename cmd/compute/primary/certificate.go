package primary

import (
	"context"
	"crypto/x509"
	"errors"
	"fmt"
	"log/slog"
	"time"

	"everpage/cluster/link"
	"everpage/cluster/pki"
	"everpage/pageapi"
	pb "everpage/pageapi/pagepb/everpage/v1"
	"everpage/wal/disk"
	"everpage/wal/retry"
)

const (
	tokenPoll     = time.Second
	redeemTimeout = 5 * time.Second
	// renewAtLeastEvery lets a machine learn of a new certificate authority while the old one is still trusted.
	renewAtLeastEvery = time.Hour
)

// Enrollment keeps a certificate current by redeeming a token. Clients and mounts read its file for each new connection.
type Enrollment struct {
	TokenFile       string
	CertificateFile string
	Servers         []string
	Log             *slog.Logger

	redeemed pki.Token
	renewAt  time.Time
	failing  bool
}

// Begin returns once there is a certificate. It waits for nodes that do not answer, unless an earlier certificate exists.
func (e *Enrollment) Begin(ctx context.Context) error {
	for {
		err := e.renewIfDue(ctx)
		if err == nil || pageapi.CodeOf(err) != pageapi.Unavailable {
			return err
		}
		e.note(err)
		if _, err := pki.Load(pki.Files{Certificate: e.CertificateFile}); err == nil {
			return nil
		}
		if err := retry.Sleep(ctx, tokenPoll); err != nil {
			return err
		}
	}
}

// Run renews the certificate until ctx ends, and at once if the token is replaced, as after a recovery of the nodes.
func (e *Enrollment) Run(ctx context.Context) {
	for retry.Sleep(ctx, tokenPoll) == nil {
		err := e.renewIfDue(ctx)
		if ctx.Err() == nil {
			e.note(err)
		}
	}
}

func (e *Enrollment) note(err error) {
	if err != nil && !e.failing {
		e.Log.Warn("could not get a certificate for the token; retrying", "error", err)
	}
	e.failing = err != nil
}

func (e *Enrollment) renewIfDue(ctx context.Context) error {
	content, err := disk.ReadInput(e.TokenFile)
	if err != nil {
		return err
	}
	token, err := pki.ParseToken(string(content))
	if err != nil {
		return fmt.Errorf(`%s does not have the line that "everpage cert token" has printed`, e.TokenFile)
	}
	if token == e.redeemed && time.Now().Before(e.renewAt) {
		return nil
	}
	key, request, err := pki.NewKey()
	if err != nil {
		return err
	}
	issued, err := e.redeem(ctx, token, request)
	if err != nil {
		return err
	}
	certificate, err := x509.ParseCertificate(issued.Certificate)
	if err != nil {
		return err
	}
	encoded, err := pki.EncodePEM(key, issued.Certificate, issued.Authorities)
	if err != nil {
		return err
	}
	if err := disk.Replace(e.CertificateFile, encoded); err != nil {
		return err
	}
	e.redeemed = token
	e.renewAt = time.Now().Add(min(time.Until(certificate.NotAfter)/2, renewAtLeastEvery))
	return nil
}

// redeem trusts the authority that the token names, and after its rotation those that came with the last certificate.
func (e *Enrollment) redeem(ctx context.Context, token pki.Token, request []byte) (*pb.IssueCertificateResponse, error) {
	trusts := []*pki.Credentials{pki.Pinned(token.Authority)}
	if token.Next != "" {
		trusts = append(trusts, pki.Pinned(token.Next))
	}
	if last, err := pki.Load(pki.Files{Certificate: e.CertificateFile}); err == nil {
		trusts = append(trusts, last)
	}
	var errs []error
	for _, trust := range trusts {
		for _, address := range e.Servers {
			asking, cancel := context.WithTimeout(ctx, redeemTimeout)
			issued, err := pageapi.RedeemPrimaryToken(asking, &link.Dialer{Own: link.Showing(trust)}, address,
				&pb.RedeemPrimaryTokenRequest{Secret: token.Secret, Request: request})
			cancel()
			if pageapi.CodeOf(err) != pageapi.Unavailable {
				return issued, err
			}
			errs = append(errs, err)
		}
	}
	return nil, pageapi.Errorf(pageapi.Unavailable, "%w", errors.Join(errs[:len(e.Servers)]...))
}
