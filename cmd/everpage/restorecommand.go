package main

import (
	"bytes"
	"cmp"
	"context"
	"errors"
	"fmt"
	"os"
	"os/exec"
	"os/user"
	"strconv"
	"syscall"

	"everpage/cmd/compute/clone"
	"everpage/pageapi"
)

// checkRestoreCommand refuses a standby whose owner could not run its restore_command. The server would stop at its
// first call, or never get WAL from the nodes.
func checkRestoreCommand(ctx context.Context, g *globals, o owner) error {
	if o.Owner == nil {
		return nil
	}
	program, err := os.Executable()
	if err != nil {
		return err
	}
	name, as := strconv.Itoa(o.UID), &syscall.Credential{Uid: uint32(o.UID), Gid: uint32(o.GID)}
	if u, err := user.LookupId(name); err == nil {
		name = u.Username
		groups, _ := u.GroupIds() // without them the check is only stricter
		for _, group := range groups {
			if gid, err := strconv.ParseUint(group, 10, 32); err == nil {
				as.Groups = append(as.Groups, uint32(gid))
			}
		}
	}
	for _, need := range []struct{ test, verb, path string }{
		{"-x", "run", program}, {"-r", "read", g.access.TLS.Certificate}, {"-r", "read", g.access.TLS.Key}, {"-r", "read", g.access.TLS.Authority},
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
	return checkLocalRole(ctx, g, as)
}

// checkLocalRole refuses a standby whose account the nodes do not admit. Root, who runs this command, needs no certificate on a
// node's machine, but the standby's restore_command does not run as root.
func checkLocalRole(ctx context.Context, g *globals, as *syscall.Credential) error {
	if g.access.TLS.Certificate != "" || os.Geteuid() != 0 {
		return nil
	}
	program, err := os.Executable()
	if err != nil {
		return err
	}
	args := []string{"info", "--server", g.server, "--source", cmp.Or(g.source, pageapi.DefaultSource), fmt.Sprint("--insecure=", g.access.Insecure)}
	probe := exec.CommandContext(ctx, program, args...)
	probe.Dir, probe.Env, probe.SysProcAttr = "/", []string{}, &syscall.SysProcAttr{Credential: as}
	_, err = probe.Output()
	if refused, ok := errors.AsType[*exec.ExitError](err); ok {
		cause, _, _ := bytes.Cut(refused.Stderr, []byte("\n")) // each node gives the same
		return fmt.Errorf("the standby's account could not fetch WAL from the nodes: %s", bytes.TrimPrefix(cause, []byte("everpage: ")))
	}
	return err
}

// checkStandbyAccount is checkLocalRole for the account of a clone.
func checkStandbyAccount(ctx context.Context, g *globals, name string) error {
	account, err := clone.AccountOf(name)
	if err != nil {
		return err
	}
	return checkLocalRole(ctx, g, &syscall.Credential{Uid: uint32(account.UID), Gid: uint32(account.GID)})
}
