package stream

import (
	"bytes"
	"encoding/binary"
	"errors"
	"io"
	"strings"

	"github.com/jackc/pgx/v5/pgconn"
	"github.com/jackc/pgx/v5/pgproto3"
	"github.com/xdg-go/stringprep"
	"golang.org/x/text/secure/precis"
	"golang.org/x/text/unicode/norm"
)

// For SCRAM, PostgreSQL normalizes a password with SASLprep, which turns "²" into "2". The driver uses PRECIS, which does
// not. This file gives the driver the normalized password, but only for SCRAM: other methods take a password as it is.

var errSCRAMPassword = errors.New("the password has characters that Everpage and PostgreSQL normalize differently for SCRAM; " +
	"choose another, such as one in ASCII")

// SCRAMPassword returns the form of a password that PostgreSQL hashes. It fails if the driver would change that form.
func SCRAMPassword(password string) (string, error) {
	prepared := saslPrep(password)
	if strings.ContainsFunc(prepared, stringprep.TableA1.Contains) { // the driver leaves passwords with newer characters alone
		return prepared, nil
	}
	hashed, err := precis.OpaqueString.String(prepared)
	if err == nil && hashed != prepared {
		return "", errSCRAMPassword
	}
	return prepared, nil
}

// saslPrep is SASLprep as PostgreSQL applies it. A zero-width space counts as a space, the characters are checked before
// they are normalized, and a password that fails the check stays as it is.
func saslPrep(password string) string {
	profile := stringprep.SASLprep
	profile.Normalize = false
	mapped, err := profile.Prepare(strings.ReplaceAll(password, "\u200b", " "))
	if err != nil || mapped == "" {
		return password
	}
	return norm.NFKC.String(mapped)
}

// choosePassword makes each attempt to connect with cfg use the form of the password that its server asks for. Trying both
// would log a failed login for every connection. The driver reads cfg.Password only after the server's request.
func choosePassword(cfg *pgconn.Config) {
	plain := cfg.Password
	prepared := saslPrep(plain)
	if prepared == plain {
		return
	}
	build := cfg.BuildFrontend
	cfg.BuildFrontend = func(r io.Reader, w io.Writer) *pgproto3.Frontend {
		cfg.Password = plain
		return build(&authWatcher{from: r, onSASL: func() { cfg.Password = prepared }}, w)
	}
}

// authWatcher passes on what a server sends, and calls onSASL if the first authentication request is for SASL.
type authWatcher struct {
	from    io.Reader
	onSASL  func()
	pending bytes.Buffer // begins with a message
	done    bool
}

func (a *authWatcher) Read(p []byte) (int, error) {
	n, err := a.from.Read(p)
	if !a.done {
		a.pending.Write(p[:n])
		a.findRequest()
	}
	return n, err
}

// findRequest skips the messages that may precede the request, such as NegotiateProtocolVersion.
func (a *authWatcher) findRequest() {
	const requestHeader = 9 // the type, the length and the method
	for a.pending.Len() >= requestHeader {
		message := a.pending.Bytes()
		if message[0] == 'R' {
			a.done = true
			if binary.BigEndian.Uint32(message[5:]) == pgproto3.AuthTypeSASL {
				a.onSASL()
			}
			return
		}
		size := 1 + int64(binary.BigEndian.Uint32(message[1:]))
		if size > int64(len(message)) {
			return
		}
		a.pending.Next(int(size))
	}
}
