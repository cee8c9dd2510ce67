package main

import (
	"context"
	"encoding/pem"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"slices"

	"github.com/spf13/cobra"

	"everpage/cluster/pki"
	"everpage/cmd/everpage/internal/branchlist"
	pb "everpage/pageapi/pagepb/everpage/v1"
	"everpage/wal/disk"
)

// verifyFlags ask for a connection string with which a client verifies the SQL endpoint.
type verifyFlags struct {
	client   string
	rootCert string
}

func (v *verifyFlags) flags(c *cobra.Command) {
	c.Flags().StringVar(&v.client, "verify-with", "",
		"require TLS and verify the endpoint's certificate, in the form for this `client`: libpq, node-postgres or jdbc")
	c.Flags().StringVar(&v.rootCert, "root-cert", "",
		"with --verify-with: `file` of the CA to trust; if it does not exist, the cluster's CA is written there (default: a file in ~/.postgresql)")
}

func (v *verifyFlags) check(cmd *cobra.Command) error {
	switch {
	case v.client == "" && cmd.Flags().Changed("root-cert"):
		return usageError{errors.New("--root-cert requires --verify-with")}
	case v.client != "" && !slices.Contains(branchlist.Clients, branchlist.Client(v.client)):
		return usageError{fmt.Errorf("invalid --verify-with %q: use libpq, node-postgres or jdbc", v.client)}
	}
	return nil
}

// describe returns a branch with the connection string that the flags ask for.
func (v *verifyFlags) describe(ctx context.Context, g *globals, b *pb.Branch, endpoint string) (branchlist.Branch, error) {
	if v.client == "" {
		return branchlist.New(b, endpoint), nil
	}
	path, err := v.ensureRootCert(ctx, g)
	if err != nil {
		return branchlist.Branch{}, err
	}
	path, err = filepath.Abs(path)
	if err != nil {
		return branchlist.Branch{}, err
	}
	return branchlist.NewVerifying(b, endpoint, branchlist.Client(v.client), path), nil
}

// ensureRootCert returns the path of the CA's file. It never replaces a file of the user's.
func (v *verifyFlags) ensureRootCert(ctx context.Context, g *globals) (string, error) {
	path := v.rootCert
	if _, err := os.Stat(path); !errors.Is(err, fs.ErrNotExist) {
		return path, err
	}
	authorities, err := g.authorities(ctx)
	if err != nil {
		return "", fmt.Errorf("could not read the cluster's CA: %w", err)
	}
	if path == "" {
		home, err := os.UserHomeDir()
		if err != nil {
			return "", fmt.Errorf("%w; name a file for the cluster's CA with --root-cert", err)
		}
		// Named by its contents, so that clusters do not overwrite each other's.
		path = filepath.Join(home, ".postgresql", fmt.Sprintf("everpage-%.16s.crt", pki.Fingerprint(authorities)))
	}
	if err := publishFile(path, authorities); err != nil {
		return "", fmt.Errorf("could not write the cluster's CA: %w; name another file with --root-cert", err)
	}
	return path, nil
}

// publishFile atomically writes a file that everybody may read. Several processes may do so at once.
func publishFile(path string, content []byte) error {
	dir := filepath.Dir(path)
	if err := os.MkdirAll(dir, 0o755); err != nil {
		return err
	}
	return disk.Write(path, 0o644, disk.Bytes(content))
}

// authorities returns the certificates of the cluster's trusted authorities in PEM.
func (g *globals) authorities(ctx context.Context) (text []byte, err error) {
	resp, err := callAdmin(ctx, g.ofCluster(), pb.AdminServiceClient.ListAuthorities, &pb.ListAuthoritiesRequest{})
	for _, der := range resp.GetAuthorities() {
		text = append(text, pem.EncodeToMemory(&pem.Block{Type: "CERTIFICATE", Bytes: der})...)
	}
	return text, err
}
