package sqlproxy

import (
	"crypto/hmac"
	"crypto/md5"
	"crypto/rand"
	"crypto/sha256"
	"crypto/subtle"
	"encoding/base64"
	"encoding/hex"
	"errors"
	"fmt"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/jackc/pgx/v5/pgproto3"
	"github.com/xdg-go/scram"

	"everpage/cmd/compute/endpoint/rights"
)

var errPassword = errors.New("password authentication failed")

// authenticate lets a client in by the password that its role has now. A role that does not exist, or may not log in, is told from a wrong password by nothing.
// With scramOnly, an MD5 hash counts as no match.
func (p *Proxy) authenticate(s *session, source, user string, role rights.Role, scramOnly bool) error {
	usable := role.CanLogin && (role.ValidUntil.IsZero() || time.Now().Before(role.ValidUntil))
	var err error
	switch {
	case role.CanLogin && role.Secret == "":
		return &refusal{codePassword, fmt.Sprintf("role %q has no password; everpage sql requires password authentication", user),
			`Set a password for the role on the primary, or use "everpage clone create".`}
	case hasMD5(role) && !scramOnly:
		err = s.md5(user, role.Secret)
	default:
		stored, known := parseSecret(role.Secret)
		if !known {
			stored, usable = p.mock(source, user), false
		}
		err = s.scram(stored)
	}
	if err == nil && !usable {
		err = errPassword
	}
	if errors.Is(err, errPassword) {
		return fmt.Errorf("%w for user %q", errPassword, user)
	}
	return err
}

func hasMD5(role rights.Role) bool { return strings.HasPrefix(role.Secret, "md5") }

// parseSecret reads a role's SCRAM secret: SCRAM-SHA-256$ITERATIONS:SALT$STOREDKEY:SERVERKEY (parse_scram_secret).
func parseSecret(secret string) (c scram.StoredCredentials, ok bool) {
	rest, ok := strings.CutPrefix(secret, "SCRAM-SHA-256$")
	factors, keys, both := strings.Cut(rest, "$")
	iterations, salt, _ := strings.Cut(factors, ":")
	stored, server, _ := strings.Cut(keys, ":")
	n, err := strconv.Atoi(iterations)
	rawSalt, err1 := base64.StdEncoding.DecodeString(salt)
	var err2, err3 error
	c.StoredKey, err2 = base64.StdEncoding.DecodeString(stored)
	c.ServerKey, err3 = base64.StdEncoding.DecodeString(server)
	c.KeyFactors = scram.KeyFactors{Salt: string(rawSalt), Iters: n}
	return c, ok && both && errors.Join(err, err1, err2, err3) == nil && len(c.StoredKey) == sha256.Size && len(c.ServerKey) == sha256.Size
}

// mock is a secret that nobody knows the password of. It is the same each time a name is tried, as that of a real role (mock_scram_secret).
func (p *Proxy) mock(source, user string) scram.StoredCredentials {
	mac := hmac.New(sha256.New, p.salt[:])
	mac.Write([]byte(source + "\x00" + user))
	sum := mac.Sum(nil)
	const iterations = 4096
	return scram.StoredCredentials{KeyFactors: scram.KeyFactors{Salt: string(sum[:16]), Iters: iterations}, StoredKey: sum, ServerKey: sum}
}

// scram has the client prove that it knows the password, without hearing it.
func (s *session) scram(stored scram.StoredCredentials) error {
	// The name in these messages does not count: that of the startup message does.
	server, err := scram.SHA256.NewServer(func(string) (scram.StoredCredentials, error) { return stored, nil })
	if err != nil {
		return err
	}
	const plain, bound = "SCRAM-SHA-256", "SCRAM-SHA-256-PLUS"
	talk, mechanisms := server.NewConversation(), []string{plain}
	if s.binding.IsSupported() {
		talk, mechanisms = server.NewConversationWithChannelBinding(s.binding), []string{bound, plain}
	}
	s.to.Send(&pgproto3.AuthenticationSASL{AuthMechanisms: mechanisms})
	first, err := receive[*pgproto3.SASLInitialResponse](s, pgproto3.AuthTypeSASL)
	if err != nil {
		return err
	}
	if !slices.Contains(mechanisms, first.AuthMechanism) {
		return &refusal{code: codeProtocol, message: fmt.Sprintf("the client selected an invalid SASL authentication mechanism %q", first.AuthMechanism)}
	}
	if (first.AuthMechanism == bound) != strings.HasPrefix(string(first.Data), "p=") {
		return &refusal{code: codeProtocol, message: "malformed SCRAM message: the channel binding flag does not match mechanism " + first.AuthMechanism}
	}
	answer, err := talk.Step(string(first.Data))
	if err != nil {
		return fmt.Errorf("malformed SCRAM message: %w", err)
	}
	s.to.Send(&pgproto3.AuthenticationSASLContinue{Data: []byte(answer)})
	last, err := receive[*pgproto3.SASLResponse](s, pgproto3.AuthTypeSASLContinue)
	if err != nil {
		return err
	}
	answer, err = talk.Step(string(last.Data))
	if err != nil || !talk.Valid() {
		return errPassword
	}
	s.to.Send(&pgproto3.AuthenticationSASLFinal{Data: []byte(answer)})
	return nil
}

// md5 checks the older kind of secret: md5 and the hash of password and name.
func (s *session) md5(user, secret string) error {
	var salt [4]byte
	_, _ = rand.Read(salt[:])
	s.to.Send(&pgproto3.AuthenticationMD5Password{Salt: salt})
	m, err := receive[*pgproto3.PasswordMessage](s, pgproto3.AuthTypeMD5Password)
	if err != nil {
		return err
	}
	sum := md5.Sum(append([]byte(strings.TrimPrefix(secret, "md5")), salt[:]...))
	if subtle.ConstantTimeCompare([]byte("md5"+hex.EncodeToString(sum[:])), []byte(m.Password)) != 1 {
		return errPassword
	}
	return nil
}

// receive sends what is to be sent and reads the client's answer to a request of a kind.
func receive[M pgproto3.FrontendMessage](s *session, kind uint32) (m M, err error) {
	if err := errors.Join(s.to.Flush(), s.to.SetAuthType(kind)); err != nil {
		return m, err
	}
	answer, err := s.to.Receive()
	if err != nil {
		return m, err
	}
	m, ok := answer.(M)
	if !ok {
		return m, fmt.Errorf("expected password response, got message %T", answer)
	}
	return m, nil
}
