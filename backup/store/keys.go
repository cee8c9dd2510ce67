package store

import (
	"bytes"
	"crypto/rand"
	"crypto/sha256"
	"encoding/base64"
	"encoding/hex"
	"errors"
	"fmt"
	"io/fs"
	"maps"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"syscall"

	"everpage/wal/disk"
)

// Keys is a set of named encryption keys. Each object records the name of its key. The zero value disables encryption.
type Keys struct {
	file    string            // where they come from, for messages
	write   string            // the key that encrypts; "": what is written stays plain
	secrets map[string][]byte // by name

	encryptedOnly bool // plain objects are refused
}

const (
	secretSize = 32
	maxKeyName = 24
	// plainKey stands in a key file for no key: what is written stays plain, though encrypted objects can be read.
	plainKey = "plain"
	// encryptedOnlyLine, anywhere in a key file, makes readers refuse plain objects.
	encryptedOnlyLine = "encrypted-only"
)

var keyNameRE = regexp.MustCompile(`^[a-z0-9][a-z0-9_-]{0,23}$`)

// ReadKeys reads a key file. Each line has a key's name and 32 bytes in base64 or hex. The first key encrypts, all of
// them decrypt. With a line "encrypted-only", objects without encryption are refused.
func ReadKeys(path string) (Keys, error) {
	info, err := os.Stat(path)
	if err != nil {
		return Keys{}, err
	}
	if err := checkMode(info); err != nil {
		return Keys{}, fmt.Errorf("%s: %w", path, err)
	}
	b, err := disk.ReadInput(path)
	if err != nil {
		return Keys{}, err
	}
	k, err := parseKeys(b)
	if err != nil {
		return Keys{}, fmt.Errorf("%s: %w", path, err)
	}
	k.file = path
	return k, nil
}

// File returns the absolute path of the key file, or "" if there are no keys.
func (k Keys) File() string {
	absolute, err := filepath.Abs(k.file)
	if k.file == "" || err != nil {
		return k.file
	}
	return absolute
}

// Encrypts reports whether new objects are encrypted.
func (k Keys) Encrypts() bool { return k.write != "" }

// Fingerprint identifies the keys without revealing them. It returns "" if there are none.
func (k Keys) Fingerprint() string {
	if len(k.secrets) == 0 {
		return ""
	}
	h := sha256.New()
	for _, name := range slices.Sorted(maps.Keys(k.secrets)) {
		fmt.Fprintf(h, "everpage store key %s %x\n", name, k.secrets[name])
	}
	if k.encryptedOnly { // a recovery uses the copy of the file, which must have the line too
		fmt.Fprintln(h, encryptedOnlyLine)
	}
	return hex.EncodeToString(h.Sum(nil))
}

// checkMode refuses a key file that others can read. A group may read a file of root's: that is how services are given secrets.
func checkMode(info fs.FileInfo) error {
	mode := info.Mode().Perm()
	allowed := fs.FileMode(0o700)
	if s, ok := info.Sys().(*syscall.Stat_t); ok && s.Uid == 0 {
		allowed = 0o740
	}
	if mode&^allowed != 0 {
		return fmt.Errorf("mode %04o allows group or world access to the keys; run chmod %o", mode, mode&allowed)
	}
	return nil
}

func parseKeys(b []byte) (Keys, error) {
	k := Keys{secrets: map[string][]byte{}}
	first := true
	number := 0
	for line := range strings.Lines(string(disk.Text(b))) {
		number++
		fields := strings.Fields(line)
		if len(fields) == 0 || strings.HasPrefix(fields[0], "#") {
			continue
		}
		name := fields[0]
		if len(fields) == 1 && name == encryptedOnlyLine {
			k.encryptedOnly = true
			continue
		}
		if first && len(fields) == 1 && name == plainKey {
			first = false
			continue
		}
		switch {
		case len(fields) != 2:
			return k, fmt.Errorf("line %d has %d fields, expected a name and a key", number, len(fields))
		case !keyNameRE.MatchString(name) || name == plainKey:
			return k, fmt.Errorf("line %d: a key name must have 1 to %d of the characters a-z, 0-9, _ and -, and must not be %q", number, maxKeyName, plainKey)
		case k.secrets[name] != nil:
			return k, fmt.Errorf("line %d: duplicate key %s", number, name)
		}
		secret, err := decodeSecret(fields[1])
		if err != nil {
			return k, fmt.Errorf("line %d: key %s: %w", number, name, err)
		}
		k.secrets[name] = secret
		if first {
			k.write, first = name, false
		}
	}
	if len(k.secrets) == 0 {
		return k, errors.New(`the file contains no key; run "everpage store new-key" to create one`)
	}
	if k.encryptedOnly && !k.Encrypts() {
		return k, fmt.Errorf("the lines %q and %q contradict each other; remove one of them", plainKey, encryptedOnlyLine)
	}
	return k, nil
}

// decodeSecret never says what it was given: errors are logged.
func decodeSecret(text string) ([]byte, error) {
	for _, decode := range []func(string) ([]byte, error){hex.DecodeString, base64.StdEncoding.DecodeString} {
		if b, err := decode(text); err == nil && len(b) == secretSize {
			return b, nil
		}
	}
	return nil, fmt.Errorf("it must be %d bytes in base64 or hex", secretSize)
}

// AddKey generates a key and appends it to a key file, creating the file if needed. Only the first key encrypts, so an
// additional key only decrypts until it is moved to the top.
func AddKey(path, name string) error {
	var old []byte
	k, err := ReadKeys(path)
	switch {
	case errors.Is(err, fs.ErrNotExist):
	case err != nil:
		return err
	default:
		if old, err = os.ReadFile(path); err != nil {
			return err
		}
		if disk.IsUTF16(old) {
			return fmt.Errorf("%s is encoded in UTF-16: save it as UTF-8 before adding a key", path)
		}
		if k.secrets[name] != nil {
			return fmt.Errorf("%s already has a key %s; choose another name for the new key", path, name)
		}
	}
	var secret [secretSize]byte
	rand.Read(secret[:]) // never fails
	line := fmt.Sprintf("%s %s\n", name, base64.StdEncoding.EncodeToString(secret[:]))
	if len(old) > 0 && !bytes.HasSuffix(old, []byte("\n")) {
		line = "\n" + line
	}
	if _, err := parseKeys([]byte(line)); err != nil {
		return err
	}
	f, err := os.OpenFile(path, os.O_CREATE|os.O_APPEND|os.O_WRONLY, 0o600)
	if err != nil {
		return err
	}
	_, err = f.WriteString(line)
	if err == nil {
		err = f.Sync()
	}
	if err := errors.Join(err, f.Close()); err != nil {
		return err
	}
	return disk.Sync(filepath.Dir(path)) // the file may be new
}
