package restore

import (
	"bytes"
	"cmp"
	"context"
	"errors"
	"fmt"
	"os"
	"os/exec"
	"slices"
	"strings"
	"syscall"

	"everpage/cmd/compute/clone"
	"everpage/cmd/internal/hint"
	"everpage/pageapi"
	"everpage/pageapi/datadir"
	"everpage/wal/process"
	"everpage/wal/stream"
)

// NewStandby finds where a new standby begins, and tells it where its WAL comes from.
func (e Env) NewStandby(ctx context.Context, primary string) (pageapi.Position, *datadir.Standby, error) {
	if label := e.Label(ctx); label != "main" {
		return pageapi.Position{}, nil, fmt.Errorf("%s cannot have a standby, because its WAL is not continuous across its sleeps: "+
			"omit --standby for a copy of its present state", label)
	}
	primary, err := stream.PlainConninfo(primary)
	if err != nil {
		return pageapi.Position{}, nil, UsageError{fmt.Errorf("--primary: %w", err)}
	}
	program, err := os.Executable()
	if err != nil {
		return pageapi.Position{}, nil, err
	}
	pos, standby, err := e.Client.NewStandby(ctx)
	if err != nil {
		return pos, nil, err
	}
	if standby.Overflowed {
		fmt.Fprintln(e.Messages, "warning: a transaction with more than 64 subtransactions was open at the last checkpoint. "+
			"The standby accepts connections only after that transaction has ended on the primary; run CHECKPOINT then to shorten the wait")
	}
	// The standby must reach the cluster even when the node that this command was given is down.
	servers := strings.FieldsFunc(e.Server, func(r rune) bool { return r == ',' })
	m, err := e.Client.Map(ctx)
	if err != nil {
		return pos, nil, err
	}
	for _, n := range m.Nodes {
		if n.Address != "" && len(m.Nodes) > 1 && !slices.Contains(servers, n.Address) {
			servers = append(servers, n.Address)
		}
	}
	fetch := fmt.Sprintf("%s wal fetch --quiet --server %s%s", hint.Quote(program), hint.Quote(strings.Join(servers, ",")), e.AccessFlags)
	if source := cmp.Or(e.Client.Source(), pageapi.DefaultSource); source != pageapi.DefaultSource {
		fetch += " --source " + source
	} else { // the program may still be downgraded to a release without the flag
		fetch = "EVERPAGE_SOURCE=" + source + " " + fetch
	}
	fetch = strings.ReplaceAll(fetch, "%", "%%") + ` %f "%p"`
	standby.Settings = [][2]string{{"primary_conninfo", primary}, {"primary_slot_name", ""}, {"restore_command", fetch}, {"hot_standby", "on"}}
	return pos, standby, nil
}

// checkRestoreCommand refuses a standby whose owner could not run its restore_command. The server would stop at its
// first call, or never get WAL from the nodes.
func (e Env) checkRestoreCommand(ctx context.Context, o owner) error {
	if o.Owner == nil {
		return nil
	}
	program, err := os.Executable()
	if err != nil {
		return err
	}
	name, as := accountName(o.UID), process.Credential(o.UID, o.GID)
	for _, need := range []struct{ test, verb, path string }{
		{"-x", "run", program}, {"-r", "read", e.Access.TLS.Certificate}, {"-r", "read", e.Access.TLS.Key}, {"-r", "read", e.Access.TLS.Authority},
	} {
		if need.path == "" {
			continue
		}
		test := exec.CommandContext(ctx, "/bin/sh", "-c", `test "$1" "$2"`, "sh", need.test, need.path)
		test.Dir, test.SysProcAttr = "/", &syscall.SysProcAttr{Credential: as}
		if failed, ok := errors.AsType[*exec.ExitError](test.Run()); ok && failed.ExitCode() == 1 {
			return fmt.Errorf("user %s, who will own the standby, cannot %s %s, which its restore_command needs; grant that permission, or use a copy that the user can %[2]s", name, need.verb, need.path)
		}
	}
	return e.checkLocalRole(ctx, as)
}

// checkLocalRole refuses a standby whose account the nodes do not admit. Root, who runs this command, needs no certificate on a
// node's machine, but the standby's restore_command does not run as root.
func (e Env) checkLocalRole(ctx context.Context, as *syscall.Credential) error {
	if e.Access.TLS.Certificate != "" || os.Geteuid() != 0 {
		return nil
	}
	program, err := os.Executable()
	if err != nil {
		return err
	}
	args := []string{"info", "--server", e.Server, "--source", cmp.Or(e.Source, pageapi.DefaultSource), fmt.Sprint("--insecure=", e.Access.Insecure)}
	probe := exec.CommandContext(ctx, program, args...)
	probe.Dir, probe.Env, probe.SysProcAttr = "/", []string{}, &syscall.SysProcAttr{Credential: as}
	_, err = probe.Output()
	if refused, ok := errors.AsType[*exec.ExitError](err); ok {
		cause, _, _ := bytes.Cut(refused.Stderr, []byte("\n")) // each node gives the same
		return fmt.Errorf("the standby's account could not fetch WAL from the nodes: %s", bytes.TrimPrefix(cause, []byte("everpage: ")))
	}
	return err
}

// CheckStandbyAccount is checkLocalRole for the account of a clone.
func (e Env) CheckStandbyAccount(ctx context.Context, name string) error {
	account, err := clone.AccountOf(name)
	if err != nil {
		return err
	}
	return e.checkLocalRole(ctx, &syscall.Credential{Uid: uint32(account.UID), Gid: uint32(account.GID)})
}
