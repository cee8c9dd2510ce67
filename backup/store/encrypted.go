package store

import (
	"bytes"
	"context"
	"crypto/hkdf"
	"crypto/rand"
	"crypto/sha256"
	"crypto/subtle"
	"encoding/binary"
	"errors"
	"fmt"
	"io"
	"strings"
	"sync"
	"time"

	"github.com/minio/sio"
)

// Encrypted wraps a Store and encrypts its objects. Names are unchanged. Sizes and ranges refer to the plaintext,
// except that List reports stored sizes. Unencrypted objects remain readable, unless the key file forbids them.
//
// An encrypted object is a header followed by individually authenticated 64 KiB frames in the DARE 2.0 format, so a
// range read fetches only the frames that it overlaps. Each object's key is derived from the named key, a random salt,
// and the object's name and size. Renamed, truncated and spliced objects are therefore rejected.
//
// Each key used for encryption has a marker object under keys/. If any of these keys is missing locally, all operations
// fail: the process would read incomplete data, and write objects that others cannot read.
type Encrypted struct {
	Store
	keys Keys

	mu        sync.Mutex
	checked   time.Time       // when the keys in use were found to be here
	announced bool            // the key that encrypts is known to be in use
	heads     map[string]head // of objects that were read or written
}

// ErrKey indicates a missing or wrong key.
var ErrKey = errors.New("wrong or missing encryption key for the object store")

const (
	cryptMagic = "EPCRYPT1"
	saltSize   = 32
	checkSize  = 16
	// The header: magic, the key's name, the object's size, salt, check.
	saltAt     = len(cryptMagic) + maxKeyName + 8
	checkAt    = saltAt + saltSize
	cryptHead  = checkAt + checkSize
	frameSize  = 64 << 10
	frameExtra = 32 // a frame's own header and its tag

	keysDir = "keys/"
	// keylessFor is how long a node without keys believes that nobody encrypts.
	keylessFor = time.Minute
	maxHeads   = 4096
)

// Encrypt returns a store that encrypts the objects written to s.
func Encrypt(s Store, keys Keys) *Encrypted {
	return &Encrypted{Store: s, keys: keys, heads: map[string]head{}}
}

// head is what an object's header says.
type head struct {
	plain bool  // it has none
	size  int64 // without encryption
	key   []byte
}

// derive makes the key of an object, and the bytes by which its header is known to be right.
func derive(secret []byte, name string, header []byte) (key, check []byte, err error) {
	b, err := hkdf.Key(sha256.New, secret, header[saltAt:checkAt], string(header[:saltAt])+name, 32+checkSize)
	if err != nil {
		return nil, nil, err
	}
	return b[:32], b[32:], nil
}

// newHead makes the header of an object that is to be written.
func (e *Encrypted) newHead(name string, size int64) (head, []byte, error) {
	b := make([]byte, cryptHead)
	copy(b, cryptMagic)
	copy(b[len(cryptMagic):], e.keys.write)
	binary.BigEndian.PutUint64(b[saltAt-8:], uint64(size))
	rand.Read(b[saltAt:checkAt]) // never fails
	key, check, err := derive(e.keys.secrets[e.keys.write], name, b)
	copy(b[checkAt:], check)
	return head{size: size, key: key}, b, err
}

// parseHead reads what an object begins with.
func (e *Encrypted) parseHead(name string, b []byte) (head, error) {
	if len(b) < cryptHead || string(b[:len(cryptMagic)]) != cryptMagic {
		return e.plainHead(name)
	}
	keyName := string(bytes.TrimRight(b[len(cryptMagic):saltAt-8], "\x00"))
	secret := e.keys.secrets[keyName]
	if secret == nil {
		return head{}, &Error{Op: "get", Name: name, Kind: ErrKey, Err: e.missing(keyName)}
	}
	key, check, err := derive(secret, name, b)
	if err != nil {
		return head{}, &Error{Op: "get", Name: name, Err: err}
	}
	if subtle.ConstantTimeCompare(check, b[checkAt:cryptHead]) != 1 {
		return head{}, &Error{Op: "get", Name: name, Kind: ErrCorrupt, Err: fmt.Errorf("it was not written under this name with key %s", keyName)}
	}
	return head{size: int64(binary.BigEndian.Uint64(b[saltAt-8:])), key: key}, nil
}

// missing says what to do about keys that are not here.
func (e *Encrypted) missing(names ...string) error {
	if e.keys.file == "" {
		return fmt.Errorf("objects in %s are encrypted with the key %s; specify the file that contains it with --store-key-file", e.Store, strings.Join(names, ", "))
	}
	return fmt.Errorf("objects in %s are encrypted with the key %s, which is not in %s; add it to that file", e.Store, strings.Join(names, ", "), e.keys.file)
}

// Check verifies that all keys in use are available. Success is cached indefinitely, or for a minute if no keys are
// configured.
func (e *Encrypted) Check(ctx context.Context) error {
	e.mu.Lock()
	checked := e.checked
	e.mu.Unlock()
	if !checked.IsZero() && (len(e.keys.secrets) > 0 || time.Since(checked) < keylessFor) {
		return nil
	}
	var missing []string
	used := map[string]bool{}
	if err := e.Store.List(ctx, keysDir, func(i Info) error {
		name := strings.TrimPrefix(i.Name, keysDir)
		used[name] = true
		if e.keys.secrets[name] == nil {
			missing = append(missing, name)
		}
		return nil
	}); err != nil {
		return err
	}
	if len(missing) > 0 {
		return &Error{Op: "open", Name: keysDir + missing[0], Kind: ErrKey, Err: e.missing(missing...)}
	}
	for name := range used {
		if err := e.prove(ctx, name); err != nil {
			return err
		}
	}
	if err := e.checkBeganEncrypted(ctx); err != nil {
		return err
	}
	e.mu.Lock()
	defer e.mu.Unlock()
	e.checked = time.Now()
	e.announced = e.announced || used[e.keys.write]
	return nil
}

// prove makes sure that a key is the one of that name that is in use.
func (e *Encrypted) prove(ctx context.Context, key string) error {
	name := keysDir + key
	b, err := ReadAll(ctx, e.Store, name, 0, -1)
	if err != nil {
		return err
	}
	if h, err := e.parseHead(name, b); err != nil || h.plain {
		return &Error{Op: "open", Name: name, Kind: ErrKey, Err: fmt.Errorf("the key %s in %s differs from the key of that name that encrypted the objects in %s", key, e.keys.file, e.Store)}
	}
	return nil
}

// announce has others know that a key is in use, before the first object is encrypted with it.
func (e *Encrypted) announce(ctx context.Context) error {
	e.mu.Lock()
	done := e.announced
	e.mu.Unlock()
	if done {
		return nil
	}
	name := keysDir + e.keys.write
	_, header, err := e.newHead(name, 0)
	if err != nil {
		return err
	}
	if err = e.Store.Put(ctx, name, Bytes(header)); errors.Is(err, ErrExists) { // another node was faster, or an answer was lost
		err = e.prove(ctx, e.keys.write)
	}
	if err != nil {
		return err
	}
	e.mu.Lock()
	defer e.mu.Unlock()
	e.announced = true
	return nil
}

// Put implements Store.
func (e *Encrypted) Put(ctx context.Context, name string, body Body) error {
	if err := CheckName(name); err != nil {
		return fileError("put", name, err)
	}
	if err := e.Check(ctx); err != nil {
		return err
	}
	if e.keys.write == "" {
		return e.Store.Put(ctx, name, body)
	}
	if err := e.announce(ctx); err != nil {
		return err
	}
	h, header, err := e.newHead(name, body.Size())
	if err != nil {
		return &Error{Op: "put", Name: name, Err: err}
	}
	var nonce [12]byte
	rand.Read(nonce[:])
	if err := e.Store.Put(ctx, name, &encryptedBody{plain: body, head: h, header: header, nonce: nonce}); err != nil {
		return err
	}
	e.remember(name, h)
	return nil
}

func (e *Encrypted) remember(name string, h head) {
	e.mu.Lock()
	defer e.mu.Unlock()
	for old := range e.heads {
		if len(e.heads) < maxHeads {
			break
		}
		delete(e.heads, old)
	}
	e.heads[name] = h
}

func (e *Encrypted) forget(name string) {
	e.mu.Lock()
	defer e.mu.Unlock()
	delete(e.heads, name)
}

// head reads the header of an object, or knows it.
func (e *Encrypted) head(ctx context.Context, name string) (head, error) {
	e.mu.Lock()
	h, ok := e.heads[name]
	e.mu.Unlock()
	if ok {
		return h, nil
	}
	b, err := ReadAll(ctx, e.Store, name, 0, int64(cryptHead))
	if errors.Is(err, ErrTruncated) { // a small object, or an answer that broke off
		var i Info
		if i, err = e.Store.Stat(ctx, name); err == nil && i.Size >= int64(cryptHead) {
			err = &Error{Op: "get", Name: name, Kind: ErrUnavailable, Err: io.ErrUnexpectedEOF}
		}
	}
	if err != nil {
		return h, err
	}
	if h, err = e.parseHead(name, b); err == nil {
		e.remember(name, h)
	}
	return h, err
}

// Get implements Store.
func (e *Encrypted) Get(ctx context.Context, name string, offset, length int64) (io.ReadCloser, error) {
	if err := errors.Join(CheckName(name), checkRange(offset, length)); err != nil {
		return nil, fileError("get", name, err)
	}
	if err := e.Check(ctx); err != nil {
		return nil, err
	}
	if len(e.keys.secrets) == 0 {
		return e.Store.Get(ctx, name, offset, length)
	}
	if offset == 0 && length < 0 {
		return e.whole(ctx, name)
	}
	h, err := e.head(ctx, name)
	if err != nil {
		return nil, err
	}
	if h.plain {
		return e.Store.Get(ctx, name, offset, length)
	}
	rest := max(h.size-offset, 0)
	if length < 0 {
		length = rest
	}
	have := min(length, rest)
	if have == 0 {
		return e.reader(name, io.NopCloser(bytes.NewReader(nil)), h, 0, 0, length)
	}
	first, end := offset/frameSize, (offset+have+frameSize-1)/frameSize
	from := first * (frameSize + frameExtra)
	to := min(end*(frameSize+frameExtra), encryptedSize(h.size))
	r, err := e.Store.Get(ctx, name, int64(cryptHead)+from, to-from)
	if err != nil {
		return nil, err
	}
	return e.reader(name, r, h, offset, have, length)
}

// whole reads an object from its header on, in one request.
func (e *Encrypted) whole(ctx context.Context, name string) (io.ReadCloser, error) {
	r, err := e.Store.Get(ctx, name, 0, -1)
	if err != nil {
		return nil, err
	}
	b, err := io.ReadAll(io.LimitReader(r, int64(cryptHead)))
	if err != nil {
		return nil, errors.Join(err, r.Close())
	}
	h, err := e.parseHead(name, b)
	if err != nil {
		return nil, errors.Join(err, r.Close())
	}
	if h.plain {
		return readCloser{io.MultiReader(bytes.NewReader(b), r), r}, nil
	}
	return e.reader(name, r, h, 0, h.size, h.size)
}

// reader decrypts frames from the one that has an offset on. It gives have bytes, and fails if length is more.
func (e *Encrypted) reader(name string, r io.ReadCloser, h head, offset, have, length int64) (io.ReadCloser, error) {
	plain, err := sio.DecryptReader(r, frames(h.key, uint32(offset/frameSize)))
	if err == nil {
		_, err = io.CopyN(io.Discard, plain, offset%frameSize)
	}
	wrap := func(err error) error {
		if _, ok := errors.AsType[*Error](err); ok {
			return err
		}
		e.forget(name)
		kind := ErrCorrupt
		if errors.Is(err, context.Canceled) || errors.Is(err, context.DeadlineExceeded) {
			kind = nil
		}
		return &Error{Op: "get", Name: name, Kind: kind, Err: err}
	}
	if err != nil {
		return nil, errors.Join(wrap(err), r.Close())
	}
	body := readCloser{&decrypted{r: plain, left: have}, r}
	if length == 0 { // of an empty object, or of nothing behind its end
		return readCloser{bytes.NewReader(nil), r}, nil
	}
	return &exactly{ReadCloser: body, name: name, length: length, wrap: wrap}, nil
}

// decrypted ends where it should. That the frames end before is an error, not an end.
type decrypted struct {
	r    io.Reader
	left int64
}

func (d *decrypted) Read(p []byte) (int, error) {
	if d.left == 0 {
		return 0, io.EOF
	}
	n, err := d.r.Read(p[:min(int64(len(p)), d.left)])
	d.left -= int64(n)
	if errors.Is(err, io.EOF) && d.left > 0 {
		err = io.ErrUnexpectedEOF
	}
	return n, err
}

// Stat implements Store.
func (e *Encrypted) Stat(ctx context.Context, name string) (Info, error) {
	if err := e.Check(ctx); err != nil {
		return Info{}, err
	}
	i, err := e.Store.Stat(ctx, name)
	if err != nil || len(e.keys.secrets) == 0 || (i.Size < int64(cryptHead) && !e.keys.encryptedOnly) {
		return i, err
	}
	h, err := e.head(ctx, name)
	if err != nil || h.plain {
		return i, err
	}
	if want := int64(cryptHead) + encryptedSize(h.size); i.Size != want {
		return i, &Error{Op: "stat", Name: name, Kind: ErrCorrupt, Err: fmt.Errorf("it has %d bytes, expected %d", i.Size, want)}
	}
	i.Size = h.size
	return i, nil
}

// Delete implements Store.
func (e *Encrypted) Delete(ctx context.Context, name string) error {
	if err := e.Check(ctx); err != nil {
		return err
	}
	e.forget(name)
	return e.Store.Delete(ctx, name)
}

// List implements Store. It reports stored sizes, because a listing does not show which objects are encrypted.
func (e *Encrypted) List(ctx context.Context, prefix string, fn func(Info) error) error {
	if err := e.Check(ctx); err != nil {
		return err
	}
	return e.Store.List(ctx, prefix, func(i Info) error {
		if strings.HasPrefix(i.Name, keysDir) {
			return nil
		}
		return fn(i)
	})
}

func encryptedSize(size int64) int64 {
	return size + (size+frameSize-1)/frameSize*frameExtra
}

// frames is how the frames of an object are encrypted from one of them on.
func frames(key []byte, from uint32) sio.Config {
	return sio.Config{MinVersion: sio.Version20, MaxVersion: sio.Version20, Key: key, SequenceNumber: from}
}

// encryptedBody encrypts a body while it is read. It gives the same bytes each time, in whichever order it is read, and costs least in order.
type encryptedBody struct {
	plain  Body
	head   head
	header []byte
	nonce  [12]byte

	mu sync.Mutex
	r  io.Reader // the frames behind at
	at int64
}

// Size implements Body.
func (b *encryptedBody) Size() int64 { return int64(len(b.header)) + encryptedSize(b.head.size) }

// ReadAt implements Body.
func (b *encryptedBody) ReadAt(p []byte, offset int64) (n int, err error) {
	if offset < int64(len(b.header)) {
		n = copy(p, b.header[offset:])
	}
	if n == len(p) {
		return n, nil
	}
	b.mu.Lock()
	defer b.mu.Unlock()
	if err := b.seek(offset + int64(n) - int64(len(b.header))); err != nil {
		return n, err
	}
	m, err := io.ReadFull(b.r, p[n:])
	b.at += int64(m)
	if errors.Is(err, io.ErrUnexpectedEOF) {
		err = io.EOF
	}
	return n + m, err
}

// seek has r begin at an offset of the frames.
func (b *encryptedBody) seek(at int64) (err error) {
	if b.r != nil && b.at == at {
		return nil
	}
	frame := at / (frameSize + frameExtra)
	begin := min(frame*frameSize, b.head.size)
	c := frames(b.head.key, uint32(frame))
	c.Nonce = &b.nonce
	if b.r, err = sio.EncryptReader(io.NewSectionReader(b.plain, begin, b.head.size-begin), c); err != nil {
		return err
	}
	b.at = at
	if _, err = io.CopyN(io.Discard, b.r, at%(frameSize+frameExtra)); errors.Is(err, io.EOF) {
		err = nil // at is the end, or behind it
	}
	return err
}
