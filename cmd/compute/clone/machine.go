package clone

import (
	"context"
	"errors"
	"fmt"
	"net/http"
	"os"
	"os/exec"
	"runtime"
	"strings"

	"everpage/cmd/compute/clone/internal/sandbox"
	"everpage/cmd/internal/values"
	"everpage/pageapi/datadir"
	"everpage/wal/disk"
)

// This file adapts clones to a machine without FUSE or namespaces, such as an ordinary container. It is the supervisor
// that mounts and isolates, and its privileges may differ from a command's, so a new clone asks the supervisor.

// Isolation says what happens to a clone if the machine cannot create its sandbox.
type Isolation int

const (
	SandboxExpected  Isolation = iota // it runs if it may use the network, or if sandbox.CanConfine
	SandboxOptional                   // it runs in any case, with the isolation that is left
	SandboxMandatory                  // it is refused, because its users are not trusted
)

// ErrMachine marks a refusal for which this machine is the reason, and not the history.
var ErrMachine = errors.New("this machine")

// Lack is something that clones need, and that this machine or account does not provide.
type Lack struct {
	Name                  string // "sandbox" or "fuse"
	Effect, Cause, Remedy string
}

// Lacks examines the calling process. It finds nothing on a system that cannot run clones at all.
func Lacks(ctx context.Context) (list []Lack) {
	if runtime.GOOS != "linux" {
		return nil
	}
	if err := canIsolate(ctx); err != nil {
		lack := Lack{Name: "sandbox", Effect: "developers' branches cannot run here", Cause: err.Error(), Remedy: allowNamespaces}
		if sandbox.CanConfine() != nil {
			lack.Effect += ", and undo, clones and other commands that start a server need --allow-no-sandbox"
		}
		list = append(list, lack)
	}
	if err := CanMount(); err != nil {
		list = append(list, Lack{
			Name:   "fuse",
			Effect: "clones and branches first copy all databases here, and undo the tables that it needs, which takes time and disk space",
			Cause:  err.Error(),
			Remedy: "install fuse3 and make /dev/fuse accessible; give a container that device and the capability SYS_ADMIN",
		})
	}
	return list
}

const allowNamespaces = "allow namespaces: give a container the capabilities SYS_ADMIN and NET_ADMIN, " +
	"or on Ubuntu load the AppArmor profile that docs/containers.md describes"

// CanMount returns why this process cannot mount file systems, or nil.
func CanMount() error {
	f, err := os.OpenFile("/dev/fuse", os.O_RDWR, 0) // fusermount3 opens it with the rights of its user, too
	if err != nil {
		return fmt.Errorf("FUSE is not available: %w", err)
	}
	f.Close()
	if os.Geteuid() != 0 {
		if _, err := exec.LookPath("fusermount3"); err != nil {
			return errors.New("users other than root require fusermount3 (Debian: package fuse3)")
		}
	}
	return mayGainMountPrivilege()
}

// canIsolate returns why this process cannot create a sandbox, or nil. Other failures are left to a server's start.
func canIsolate(ctx context.Context) error {
	if !runsSandbox {
		return nil
	}
	discard, err := os.OpenFile(os.DevNull, os.O_WRONLY, 0)
	if err != nil {
		return nil
	}
	defer discard.Close()
	p, err := sandbox.Start(ctx, sandbox.Spec{Args: []string{os.DevNull}}, discard) // it is never released
	if why, ok := errors.AsType[*sandbox.UnavailableError](err); ok {
		return why
	}
	if err == nil {
		p.Cancel()
	}
	return nil
}

// feature is something that a supervisor may lack.
type feature string

const (
	mounting  feature = "mount"
	isolating feature = "sandbox"
	confining feature = "seccomp" // what is left of the sandbox without namespaces
)

// whyNot returns the reason why the supervisor lacks a feature, or the empty string.
func (c *Client) whyNot(ctx context.Context, f feature) (string, error) {
	_, err := c.call(ctx, http.MethodGet, "/features/"+string(f), nil)
	if why, ok := errors.AsType[supervisorError](err); ok {
		return string(why), nil
	}
	return "", err
}

// adapt changes a request to what the supervisor can provide, or refuses it before anything is copied.
func (r *Request) adapt(ctx context.Context) (err error) {
	if err := r.Supervisor.replaceOutdated(ctx); err != nil {
		return err
	}
	if !r.Copy {
		r.whyCopied, err = r.Supervisor.whyNot(ctx, mounting)
		if err != nil {
			return err
		}
	}
	switch {
	case r.whyCopied == "":
	case r.MustMount:
		return fmt.Errorf("cannot mount clones on this machine: %s; use --copy to write all pages to disk instead", r.whyCopied)
	case r.limit() > 0:
		return fmt.Errorf("cannot limit a server's disk space without a mount: %s; without the limit, all pages are copied", r.whyCopied)
	default:
		r.Copy = true
	}
	return r.adaptIsolation(ctx)
}

func (r *Request) adaptIsolation(ctx context.Context) error {
	if r.Isolation == SandboxMandatory {
		r.Network = false
	}
	failsCheaply := r.Isolation == SandboxExpected && !r.Copy // when the server starts
	if r.Network || failsCheaply {
		return nil
	}
	why, err := r.Supervisor.whyNot(ctx, isolating)
	if err != nil || why == "" {
		return err
	}
	if r.Isolation == SandboxMandatory {
		return fmt.Errorf("a developer's branch requires the sandbox, which this machine cannot create (%s); %s", why, allowNamespaces)
	}
	whyUnconfined, err := r.Supervisor.whyNot(ctx, confining)
	if r.Port != 0 {
		whyUnconfined = errPortNeedsNetwork.Error()
	}
	if err != nil || whyUnconfined == "" {
		return err
	}
	why += ", and " + whyUnconfined
	if r.Isolation == SandboxExpected {
		return noSandboxError(why)
	}
	r.Network = true
	r.Supervisor.warnedOfNetwork.Do(func() {
		fmt.Fprintf(r.Supervisor.Warnings, "warning: the servers started here can reach the network (%s)\n", why)
	})
	return nil
}

var errPortNeedsNetwork = errors.New("without them, --port needs the machine's network")

func noSandboxError(why string) error {
	return fmt.Errorf("%w cannot isolate the clone (%s). Accept that with --allow-no-sandbox, or %s. "+
		"Without the sandbox, the clone's superusers and triggers could reach: the network; %s",
		ErrMachine, why, allowNamespaces, strings.Join(sandbox.NotIsolatedWithoutNamespaces(), "; "))
}

// announceCopy checks the space for a copy that the user has not asked for, and says what it costs. Space is also
// left for the client's other copies that are under way.
func (r *Request) announceCopy(tree *datadir.Tree, home Home) error {
	others := r.Supervisor.copying.Load() - tree.Bytes
	if err := datadir.CheckSpace(tree, home.data(r.Name), RoomForWrites+others); err != nil {
		return fmt.Errorf("%w must copy all databases (%s), but there is %w; name another directory with --clones", ErrMachine, r.whyCopied, err)
	}
	free, err := disk.Free(string(home))
	if err != nil {
		return err
	}
	fmt.Fprintf(r.Supervisor.Warnings, "note: copying %s to %s, where %s are free; that takes as long as a restore (%s)\n",
		values.Size(tree.Bytes), home, values.Size(int64(free)), r.whyCopied)
	return nil
}
