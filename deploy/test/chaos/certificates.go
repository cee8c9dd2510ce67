package main

import (
	"context"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
)

// certificateEnv names the certificate that commands show, and nodetest's clients. Nodes are not to have it: they would show it, too.
const certificateEnv = "EVERPAGE_TLS_CERT"

func (r *run) token() string { return filepath.Join(r.o.dir, "token") }

// onMachine runs a command in the network of a node, where it needs no certificate.
func (r *run) onMachine(ctx context.Context, node int, server string, args ...string) ([]byte, error) {
	line := slices.Concat(r.net.Enter(node), []string{r.o.binary, "--server", server}, args)
	cmd := exec.CommandContext(ctx, line[0], line[1:]...)
	cmd.Env = append(os.Environ(), certificateEnv+"=", "EVERPAGE_INSECURE=false")
	out, err := cmd.Output()
	if exit, ok := err.(*exec.ExitError); ok {
		err = fmt.Errorf("everpage %s: %w: %s", args[0], err, exit.Stderr)
	}
	return out, err
}

// certificates has the first node make a token for the others, and a certificate for this process and its commands: the nodes are on other machines, as it were.
func (r *run) certificates(ctx context.Context, first string) error {
	token, err := r.onMachine(ctx, 0, first, "node", "token", "--nodes", "10000", "--life", "24h")
	if err != nil {
		return err
	}
	if err := os.WriteFile(r.token(), token, 0o600); err != nil {
		return err
	}
	file := filepath.Join(r.o.dir, "chaos.pem")
	if _, err := r.onMachine(ctx, 0, first, "cert", "issue", "chaos", "--role", "admin", "--out", file); err != nil {
		return err
	}
	return os.Setenv(certificateEnv, file)
}
