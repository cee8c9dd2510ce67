package pki

import (
	"crypto/aes"
	"crypto/cipher"
	"crypto/hkdf"
	"crypto/hmac"
	"crypto/rand"
	"crypto/sha256"
	"encoding/base64"
	"encoding/hex"
	"encoding/json"
	"errors"
	"regexp"
	"slices"
	"strings"
	"time"

	"everpage/wal/disk"
)

// Secrets holds the keys that only a cluster's nodes share. They are transferred directly between nodes, and never
// appear in a log, snapshot or backup.
type Secrets struct {
	Version     uint64      // increases with every change
	Authorities []Authority // newest first; all are trusted. The first signs for clients, the last for nodes
	Gossip      [][]byte    // keys, the first encrypts
	Seal        []byte      // encrypts confidential values in the Raft log
	OldSeals    [][]byte    `json:",omitempty"` // newest first; they only decrypt
}

// keptSeals is how many old keys are kept for what is still encrypted by them.
const keptSeals = 8

// NewSecrets generates the secrets of a new cluster.
func NewSecrets(cluster string, now time.Time) (*Secrets, error) {
	a, err := NewAuthority(cluster, now)
	if err != nil {
		return nil, err
	}
	return &Secrets{Version: 1, Authorities: []Authority{a}, Gossip: [][]byte{random(32)}, Seal: random(32)}, nil
}

func random(n int) []byte {
	b := make([]byte, n)
	rand.Read(b) // never fails
	return b
}

// RotateAuthority returns secrets with a new signing authority. The old ones stay trusted for up to keep.
func (s *Secrets) RotateAuthority(cluster string, keep time.Duration, now time.Time) (*Secrets, error) {
	a, err := NewAuthority(cluster, now)
	if err != nil {
		return nil, err
	}
	next := *s
	next.Version++
	next.Authorities = []Authority{a}
	for _, old := range s.Authorities {
		if until := now.Add(keep); old.Until.IsZero() || old.Until.After(until) {
			old.Until = until
		}
		if old.Until.After(now) {
			next.Authorities = append(next.Authorities, old)
		}
	}
	return &next, nil
}

// RotateKeys returns secrets with new gossip and sealing keys. The previous gossip key is accepted until the next
// rotation.
func (s *Secrets) RotateKeys() *Secrets {
	next := *s
	next.Version++
	next.Gossip = append([][]byte{random(32)}, s.Gossip[:1]...)
	next.Seal, next.OldSeals = random(32), append([][]byte{s.Seal}, s.OldSeals[:min(len(s.OldSeals), keptSeals-1)]...)
	return &next
}

// Trusted returns the certificates of the authorities to trust.
func (s *Secrets) Trusted(now time.Time) (list [][]byte) {
	for _, a := range s.Authorities {
		if a.Until.IsZero() || a.Until.After(now) {
			list = append(list, a.Certificate)
		}
	}
	return list
}

// ofNodes signs the certificates of nodes: the oldest authority that is trusted. Clients that know only that one go on working until it ends.
func (s *Secrets) ofNodes(now time.Time) Authority {
	oldest := s.Authorities[0]
	for _, a := range s.Authorities[1:] {
		if a.Until.After(now) {
			oldest = a
		}
	}
	return oldest
}

// NextChange returns the next time at which an authority stops being trusted and nodes need new certificates, or zero
// if there is none.
func (s *Secrets) NextChange(now time.Time) (next time.Time) {
	for _, a := range s.Authorities {
		if a.Until.After(now) && (next.IsZero() || a.Until.Before(next)) {
			next = a.Until
		}
	}
	return next
}

// Encode serializes the secrets for another node, which verifies them against the Digest in the cluster state.
func (s *Secrets) Encode() ([]byte, error) { return json.MarshalIndent(s, "", "  ") }

// Digest returns a hash that identifies this version of the secrets.
func (s *Secrets) Digest() (string, error) {
	b, err := s.Encode()
	sum := sha256.Sum256(b)
	return hex.EncodeToString(sum[:]), err
}

// DecodeSecrets reads what Encode wrote.
func DecodeSecrets(b []byte) (*Secrets, error) {
	var s Secrets
	if err := json.Unmarshal(b, &s); err != nil {
		return nil, err
	}
	if len(s.Authorities) == 0 || len(s.Gossip) == 0 || len(s.Seal) != 32 {
		return nil, errors.New("the cluster's keys are incomplete")
	}
	return &s, nil
}

// sealed is what a sealed text begins with. No conninfo does.
const sealed = "sealed:"

// SealText encrypts text for the Raft log. It is deterministic, so that the state machine can compare sealed values.
func (s *Secrets) SealText(text string) (string, error) {
	if text == "" {
		return "", nil
	}
	aead, mac, err := sealer(s.Seal)
	if err != nil {
		return "", err
	}
	h := hmac.New(sha256.New, mac)
	h.Write([]byte(text))
	nonce := h.Sum(nil)[:aead.NonceSize()] // of the text: another text never has the same
	return sealed + base64.RawURLEncoding.EncodeToString(aead.Seal(nonce, nonce, []byte(text), nil)), nil
}

// OpenText decrypts the output of SealText, and returns any other text unchanged.
func (s *Secrets) OpenText(text string) (string, error) {
	rest, ok := strings.CutPrefix(text, sealed)
	if !ok {
		return text, nil
	}
	b, err := base64.RawURLEncoding.DecodeString(rest)
	if err != nil {
		return "", errors.New("an encrypted value is corrupt")
	}
	for _, key := range append([][]byte{s.Seal}, s.OldSeals...) {
		aead, _, err := sealer(key)
		if err != nil {
			return "", err
		}
		if len(b) < aead.NonceSize() {
			return "", errors.New("an encrypted value is corrupt")
		}
		if plain, err := aead.Open(nil, b[:aead.NonceSize()], b[aead.NonceSize():], nil); err == nil {
			return string(plain), nil
		}
	}
	return "", errors.New("a value was encrypted with a key that this cluster does not have")
}

// IsSealed reports whether a text is encrypted.
func IsSealed(text string) bool { return strings.HasPrefix(text, sealed) }

func sealer(secret []byte) (aead cipher.AEAD, mac []byte, err error) {
	key, err := hkdf.Key(sha256.New, secret, nil, "everpage seal", 64)
	if err != nil {
		return nil, nil, err
	}
	block, err := aes.NewCipher(key[:32])
	if err != nil {
		return nil, nil, err
	}
	aead, err = cipher.NewGCM(block)
	return aead, key[32:], err
}

// Token admits a new node. It includes the authority's fingerprint, so that the node reveals the secret only to the
// right cluster.
type Token struct {
	Secret    string // 32 hexadecimal digits
	Authority string // fingerprint
	Next      string // that of the authority which is replacing it, or empty
}

// NewToken creates a token for a cluster with these secrets.
func (s *Secrets) NewToken(now time.Time) Token {
	return Token{Secret: hex.EncodeToString(random(16)), Authority: Fingerprint(s.ofNodes(now).Certificate)}
}

// NewLastingToken is NewToken for one that must outlast a rotation in progress. It then names the new authority too.
func (s *Secrets) NewLastingToken(now time.Time) Token {
	t := s.NewToken(now)
	if newest := Fingerprint(s.Authorities[0].Certificate); newest != t.Authority {
		t.Next = newest
	}
	return t
}

// EndOfToken returns when a new machine can no longer use a token that expires at some time. authority is the fingerprint of the
// newest one that it names, or empty if that was not recorded.
func (s *Secrets) EndOfToken(authority string, expires time.Time) time.Time {
	i := slices.IndexFunc(s.Authorities, func(a Authority) bool { return Fingerprint(a.Certificate) == authority })
	if i < 0 { // the oldest, or one that has ended before that
		i = len(s.Authorities) - 1
	}
	end := s.Authorities[i].Until
	switch {
	case authority != "" && Fingerprint(s.Authorities[i].Certificate) != authority:
		return time.Unix(0, 0)
	case end.IsZero() || expires.Before(end):
		return expires
	}
	return end
}

// String returns the text form that ParseToken reads.
func (t Token) String() string { return strings.TrimSuffix(t.Secret+"."+t.Authority+"."+t.Next, ".") }

// Hash returns the hash under which the cluster stores the token.
func (t Token) Hash() string { return HashToken(t.Secret) }

// HashToken returns the hash of a token's secret.
func HashToken(secret string) string {
	sum := sha256.Sum256([]byte("everpage token " + secret))
	return hex.EncodeToString(sum[:])
}

var tokenForm = regexp.MustCompile(`^([0-9a-f]{32})\.([0-9a-f]{64})(?:\.([0-9a-f]{64}))?$`)

// ParseToken reads a token.
func ParseToken(text string) (Token, error) {
	parts := tokenForm.FindStringSubmatch(strings.TrimSpace(string(disk.Text([]byte(text)))))
	if parts == nil {
		return Token{}, errors.New(`invalid token: copy the whole line that "everpage node token" printed`)
	}
	return Token{Secret: parts[1], Authority: parts[2], Next: parts[3]}, nil
}
