// Package keys manages the secrets from which a node derives its certificate, the gossip key and the key that seals the
// Raft log.
package keys

import (
	"context"
	"errors"
	"fmt"
	"io/fs"
	"log/slog"
	"os"
	"path/filepath"
	"sync"
	"time"

	"everpage/cluster"
	"everpage/cluster/command"
	"everpage/cluster/pki"
	"everpage/cmd/node/internal/duty"
	"everpage/wal/disk"
)

// Names in the directory of the secrets. Whoever can read them is a node.
const (
	currentFile = "secrets.json"
	nextFile    = "next.json" // proposed to the cluster, which may not have agreed yet
)

// Keys are a node's secrets. There may be none, as in a cluster that runs without certificates.
type Keys struct {
	dir, node string
	log       *slog.Logger

	taking sync.Mutex // held while the files change

	mu      sync.Mutex
	secrets *pki.Secrets
	next    *pki.Secrets
	digest  string
	own     *pki.Credentials
	issued  time.Time // of own
	renew   time.Time
}

// Open reads the secrets of a node's directory, if there are any.
func Open(dir, node string, log *slog.Logger) (*Keys, error) {
	k := &Keys{dir: dir, node: node, log: log}
	current, err := read(filepath.Join(dir, currentFile))
	if err != nil {
		return nil, err
	}
	if k.next, err = read(filepath.Join(dir, nextFile)); err != nil || current == nil {
		return k, err
	}
	return k, k.use(current)
}

func read(path string) (*pki.Secrets, error) {
	b, err := os.ReadFile(path)
	if errors.Is(err, fs.ErrNotExist) {
		return nil, nil
	}
	if err != nil {
		return nil, err
	}
	s, err := pki.DecodeSecrets(b)
	if err != nil {
		return nil, fmt.Errorf("%s is corrupt: %w; remove the file, and start the node with --token-file to fetch the cluster's secrets again", path, err)
	}
	return s, nil
}

func (k *Keys) write(name string, s *pki.Secrets) error {
	b, err := s.Encode()
	if err != nil {
		return err
	}
	if err := os.MkdirAll(k.dir, 0o700); err != nil {
		return err
	}
	if err := disk.Sync(filepath.Dir(k.dir)); err != nil { // the directory must outlive a power failure, too
		return err
	}
	return disk.Replace(filepath.Join(k.dir, name), b) // 0600
}

// Make makes the secrets of a new cluster.
func (k *Keys) Make(cluster string) error {
	s, err := pki.NewSecrets(cluster, time.Now())
	if err != nil {
		return err
	}
	return k.Take(s)
}

// Take keeps secrets, and uses them from now on.
func (k *Keys) Take(s *pki.Secrets) error {
	k.taking.Lock()
	defer k.taking.Unlock()
	if err := k.write(currentFile, s); err != nil {
		return err
	}
	return k.use(s)
}

// use makes the node's certificate.
func (k *Keys) use(s *pki.Secrets) error {
	digest, err := s.Digest()
	if err != nil {
		return err
	}
	now := time.Now()
	k.mu.Lock()
	defer k.mu.Unlock()
	if k.own == nil {
		k.own, err = s.ForNode(k.node, now)
	} else {
		err = k.own.Renew(s, k.node, now)
	}
	if err != nil {
		return err
	}
	k.issued = now
	k.secrets, k.digest, k.renew = s, digest, now.Add(pki.NodeLife/2)
	if next := s.NextChange(now); !next.IsZero() && next.Before(k.renew) {
		k.renew = next
	}
	return nil
}

// Own are what the node shows to others; nil while there are no secrets.
func (k *Keys) Own() *pki.Credentials {
	k.mu.Lock()
	defer k.mu.Unlock()
	return k.own
}

// Secrets are those in use; nil: there are none.
func (k *Keys) Secrets() *pki.Secrets {
	k.mu.Lock()
	defer k.mu.Unlock()
	return k.secrets
}

// Version implements cluster.Secrets.
func (k *Keys) Version() uint64 {
	if s := k.Secrets(); s != nil {
		return s.Version
	}
	return 0
}

// Digest implements cluster.Secrets.
func (k *Keys) Digest() string {
	k.mu.Lock()
	defer k.mu.Unlock()
	return k.digest
}

// Gossip implements cluster.Secrets.
func (k *Keys) Gossip() [][]byte {
	if s := k.Secrets(); s != nil {
		return s.Gossip
	}
	return nil
}

// Change has the cluster agree on other secrets, which each node then gets from another one. It returns once this node uses them.
func (k *Keys) Change(ctx context.Context, c *cluster.Cluster, next *pki.Secrets) error {
	digest, err := next.Digest()
	if err != nil {
		return err
	}
	if err := k.write(nextFile, next); err != nil { // before anybody is told of them
		return err
	}
	k.mu.Lock()
	k.next = next
	k.mu.Unlock()
	if _, err := c.Propose(ctx, &command.KeepSecrets{Version: next.Version, Digest: digest}); err != nil {
		return err
	}
	return k.Take(next)
}

// ResolvePending determines the outcome of an earlier proposal of secrets that got no response. The cluster may still
// commit it, and only this node has the secrets, so they must not be replaced until the outcome is known.
func (k *Keys) ResolvePending(ctx context.Context, c *cluster.Cluster) error {
	k.mu.Lock()
	next := k.next
	k.mu.Unlock()
	if next == nil || next.Version <= k.Version() {
		return nil
	}
	err := k.Change(ctx, c, next)
	if _, ok := errors.AsType[*cluster.RejectedError](err); ok {
		return nil // it never will
	}
	return err
}

// TakeNext uses the secrets that this node had proposed, if it is those that the cluster agreed on.
func (k *Keys) TakeNext(digest string) (known bool, err error) {
	k.mu.Lock()
	next := k.next
	k.mu.Unlock()
	if next == nil {
		return false, nil
	}
	if d, err := next.Digest(); err != nil || d != digest {
		return false, err
	}
	return true, k.Take(next)
}

// Peers gives secrets to those who may have them.
type Peers interface {
	// Secrets asks the node at an address for its secrets.
	Secrets(ctx context.Context, address string) (*pki.Secrets, error)
}

const retryEvery = 2 * time.Second

// clockCheckEvery is how soon the certificate is renewed after the clock has jumped out of its validity.
const clockCheckEvery = 10 * time.Second

// untilRenewal returns the time until the node's certificate must be renewed. It goes by the wall clock, as the
// certificate does: one that was made while that clock was wrong is not valid after its correction.
func (k *Keys) untilRenewal(now time.Time) time.Duration {
	k.mu.Lock()
	defer k.mu.Unlock()
	now = now.Round(0) // without the monotonic reading
	if now.Before(k.issued) {
		return 0
	}
	return k.renew.Sub(now)
}

// Run keeps the secrets as the cluster agreed on, and the certificate valid.
func (k *Keys) Run(ctx context.Context, c *cluster.Cluster, peers Peers, duties *duty.Board) error {
	for {
		s, changed := c.Watch()
		if own := k.Own(); own != nil {
			own.Revoke(s.Revoked())
		}
		wait := clockCheckEvery
		var err error
		if s.Security.Secrets > 0 && k.Digest() != s.Security.Digest {
			if err = k.catchUp(ctx, s, c.ID(), peers); err != nil {
				wait = retryEvery
			}
		}
		duties.Report(duty.Node, "fetching the cluster's latest certificates", err)
		if secrets := k.Secrets(); secrets != nil {
			due := k.untilRenewal(time.Now())
			if due <= 0 {
				err := k.use(secrets)
				duties.Report(duty.Node, "renewing the node's certificate", err)
				if err == nil {
					continue
				}
				due = time.Minute
			}
			wait = min(wait, due)
		}
		select {
		case <-ctx.Done():
			return ctx.Err()
		case <-changed:
		case <-time.After(wait):
		}
	}
}

// catchUp gets the secrets that the cluster agreed on: this node may have made them itself.
func (k *Keys) catchUp(ctx context.Context, s *cluster.State, self string, peers Peers) error {
	if known, err := k.TakeNext(s.Security.Digest); known || err != nil {
		return err
	}
	var errs []error
	for _, n := range s.Nodes {
		if n.ID == self {
			continue
		}
		got, err := peers.Secrets(ctx, n.PageAddress)
		if err != nil {
			errs = append(errs, err)
			continue
		}
		if d, err := got.Digest(); err != nil || d != s.Security.Digest {
			errs = append(errs, fmt.Errorf("the secrets of node %s do not match those recorded by the cluster", n.Name))
			continue
		}
		k.log.Info("installed the cluster's latest certificates", "version", got.Version, "from", n.Name)
		return k.Take(got)
	}
	return errors.Join(errs...)
}

// Seal encrypts what the Raft log must not show. Without secrets it stays as it is.
func (k *Keys) Seal(text string) (string, error) {
	if s := k.Secrets(); s != nil {
		return s.SealText(text)
	}
	return text, nil
}

// Unseal decrypts it.
func (k *Keys) Unseal(text string) (string, error) {
	if s := k.Secrets(); s != nil {
		return s.OpenText(text)
	}
	if pki.IsSealed(text) {
		return "", errors.New("this operation requires the cluster's secrets, which this node does not have; start it with --token-file")
	}
	return text, nil
}
