package console

import (
	"context"
	"errors"
	"fmt"
	"io"
	"net"
	"os"
	"os/user"
	"runtime"
	"strconv"
	"time"

	"everpage/cluster/link"
	"everpage/cmd/internal/hint"
)

// A permanent console writes a new link to each connection on its Unix sockets, if the kernel says that the peer is
// root or the console's own account. Those have all the rights of the console already.
//
// The sockets are in Linux's abstract namespace. One is named after the console's address. The first console of a
// machine also takes the name without an address, so that it can be found without its settings.
const linkSocket = "@everpage-console/"

const acceptPause = 100 * time.Millisecond // after a failure, such as a lack of file descriptors

var errNeedsLinux = errors.New("--console-listen and --link require Linux; use --port here")

func (s *Site) openLinkSockets(address string) error {
	if runtime.GOOS != "linux" {
		return errNeedsLinux
	}
	own, err := net.Listen("unix", linkSocket+address)
	if err != nil {
		return err
	}
	s.linkSockets = []net.Listener{own}
	s.linkCommand = "everpage console --link"
	if first, err := net.Listen("unix", linkSocket); err == nil {
		s.linkSockets = append(s.linkSockets, first)
	} else {
		s.linkCommand += " --console-listen " + hint.Quote(address)
	}
	return nil
}

// giveLinks answers on a socket until it is closed.
func (s *server) giveLinks(l net.Listener) {
	for {
		conn, err := l.Accept()
		if errors.Is(err, net.ErrClosed) {
			return
		}
		if err != nil {
			time.Sleep(acceptPause)
			continue
		}
		uid, err := peerAccount(conn.(*net.UnixConn))
		if err == nil && isRootOrSelf(uid) {
			_, _ = io.WriteString(conn, s.link()) // it fits in the socket's buffer; a peer that has gone needs no link
		}
		_ = conn.Close()
	}
}

func isRootOrSelf(uid int) bool { return uid == 0 || uid == os.Geteuid() }

// NewLink asks the permanent console that listens at an address on this machine for a link. Without an address, it
// asks the one that started first.
func NewLink(ctx context.Context, address string) (string, error) {
	if runtime.GOOS != "linux" {
		return "", errNeedsLinux
	}
	var d net.Dialer
	conn, err := d.DialContext(ctx, "unix", linkSocket+address)
	if err != nil && address != "" {
		return "", fmt.Errorf("no console runs on this machine with --console-listen %s", address)
	}
	if err != nil {
		return "", errors.New("no running console was found on this machine; name its address with --console-listen, " +
			"or start a temporary one with: everpage console")
	}
	defer conn.Close()
	uid, err := peerAccount(conn.(*net.UnixConn))
	if err != nil {
		return "", err
	}
	owner := accountName(uid)
	otherAccount := fmt.Errorf("the console runs as %s; run this command as that account", owner)
	if !isRootOrSelf(uid) && owner != link.ServiceAccount { // any account can take the name, and offer a link to its own page
		return "", otherAccount
	}
	if err := conn.SetReadDeadline(time.Now().Add(greetingTime)); err != nil {
		return "", err
	}
	text, err := io.ReadAll(io.LimitReader(conn, largestBody))
	if err != nil {
		return "", fmt.Errorf("the console does not answer; its node may still be starting: %w", err)
	}
	if len(text) == 0 {
		return "", otherAccount
	}
	return string(text), nil
}

func accountName(uid int) string {
	id := strconv.Itoa(uid)
	account, err := user.LookupId(id)
	if err != nil {
		return "uid " + id
	}
	return account.Username
}
