package objectstore

import (
	"bytes"
	"context"
	"crypto/rand"
	"crypto/sha256"
	"encoding/json"
	"errors"
	"fmt"
	"maps"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"time"

	"everpage/backup"
	"everpage/backup/store"
	"everpage/cluster/command"
	"everpage/cmd/node/internal/primaryconf"
	"everpage/wal/disk"
	"everpage/wal/retry"
	"everpage/wal/stream"
)

// exposedFile is in the data directory from when this node finds a password in the object store until it is changed.
const exposedFile = "password-exposed"

// exposure is the content of exposedFile.
type exposure struct {
	Found time.Time
	What  []string
	// Digest covers the secrets of the conninfo that was in use then: another digest shows that they were changed.
	// It is empty if no attach can show that.
	Salt, Digest string
}

func (e exposure) digestOf(conninfo string) string {
	return fmt.Sprintf("%x", sha256.Sum256(fmt.Appendf(nil, "%s %q", e.Salt, stream.ConninfoSecrets(conninfo))))
}

// secretsIn names the secrets in a root that an earlier release wrote.
func secretsIn(r *backup.Root) (names []string) {
	for keyword := range stream.ConninfoSecrets(r.Conninfo) {
		if !strings.HasSuffix(keyword, "password") {
			keyword = "password"
		}
		names = append(names, fmt.Sprintf("the %s of the connection to %s", keyword, r.Primary))
	}
	if filesHaveSecrets(r) {
		names = append(names, "a password in the primary's configuration files")
	}
	return names
}

func filesHaveSecrets(r *backup.Root) bool {
	var versions []command.FilesVersion
	return json.Unmarshal(r.Files, &versions) == nil && primaryconf.RemoveSecrets(versions)
}

// purgeSecrets removes the roots that have a secret, once in each term that this node leads: the leader before may
// have run an earlier release.
func (o *Objects) purgeSecrets(ctx context.Context) (time.Duration, error) {
	term := o.cluster.Term()
	if !o.cluster.IsLeader() || term == o.purgedTerm {
		return retry.UntilTick(leadEvery), nil
	}
	tainted, err := backup.FindRoots(ctx, o.Store, func(r *backup.Root) bool { return len(secretsIn(r)) > 0 })
	if err != nil {
		return 0, err
	}
	if len(tainted) > 0 {
		if err := o.CheckOwner(ctx); err != nil { // they may be another cluster's
			return 0, err
		}
		if err := o.recordExposure(tainted); err != nil { // first, so that a crash cannot lose the warning
			return 0, err
		}
		if err := o.Uploader.RemoveRoots(ctx, tainted); err != nil {
			return 0, err
		}
		o.opt.Log.Info("removed the objects that contained a password from the object store", "objects", len(tainted))
	}
	o.purgedTerm = term
	return upkeepEvery, nil
}

func (o *Objects) exposedPath() string { return filepath.Join(o.Backend.opt.Data, exposedFile) }

func (o *Objects) recordExposure(tainted []*backup.Root) error {
	e := exposure{Found: time.Now().UTC(), Salt: rand.Text()}
	for _, r := range tainted {
		e.What = append(e.What, secretsIn(r)...)
	}
	slices.Sort(e.What)
	e.What = slices.Compact(e.What)
	conninfo := o.cluster.State().Follow.Conninfo
	inUse := slices.Collect(maps.Values(stream.ConninfoSecrets(conninfo)))
	stillUsed := slices.ContainsFunc(tainted, func(r *backup.Root) bool {
		return slices.ContainsFunc(slices.Collect(maps.Values(stream.ConninfoSecrets(r.Conninfo))), func(secret string) bool { return slices.Contains(inUse, secret) })
	})
	if stillUsed && !slices.ContainsFunc(tainted, filesHaveSecrets) {
		e.Digest = e.digestOf(conninfo)
	}
	p := o.describe(e)
	o.opt.Log.Warn(p.String())
	b, err := json.Marshal(e)
	if err != nil {
		return err
	}
	return disk.Replace(o.exposedPath(), b)
}

func (o *Objects) describe(e exposure) store.Problem {
	p := store.Problem{
		What: fmt.Sprintf("an earlier release stored %s in the object store (found on %s); copies and old versions of the bucket may still have it",
			strings.Join(e.What, " and "), e.Found.Format(time.DateOnly)),
		Remedy: fmt.Sprintf("change the password, then remove %s on this node", o.exposedPath()),
	}
	if e.Digest != "" {
		p.Remedy = "change the password (ALTER ROLE … PASSWORD; for sslpassword, replace the client key), then run everpage attach with the new one"
	}
	return p
}

// ExposedSecret reports a password that this node found in the object store and that is not known to be changed.
func (o *Objects) ExposedSecret() (p store.Problem, exposed bool) {
	if o.named() { // no earlier release has written its roots
		return p, false
	}
	b, err := os.ReadFile(o.exposedPath())
	var e exposure
	if err != nil || json.Unmarshal(b, &e) != nil {
		return p, false
	}
	if conninfo := o.cluster.State().Follow.Conninfo; e.Digest != "" && conninfo != "" && e.digestOf(conninfo) != e.Digest {
		if err := os.Remove(o.exposedPath()); err == nil || errors.Is(err, os.ErrNotExist) {
			return p, false
		}
	}
	return o.describe(e), true
}

// storedFiles caches the configuration files as a root has them. The cluster's state may still hold secrets that an
// earlier release did not recognise.
type storedFiles struct {
	mu         sync.Mutex
	raw, clean []byte
}

func (c *storedFiles) encode(versions []command.FilesVersion) (json.RawMessage, error) {
	raw, err := json.Marshal(versions)
	if err != nil {
		return nil, err
	}
	c.mu.Lock()
	defer c.mu.Unlock()
	if bytes.Equal(raw, c.raw) {
		return c.clean, nil
	}
	var own []command.FilesVersion // the state is shared
	if err := json.Unmarshal(raw, &own); err != nil {
		return nil, err
	}
	primaryconf.RemoveSecrets(own)
	clean, err := json.Marshal(own)
	if err == nil {
		c.raw, c.clean = raw, clean
	}
	return clean, err
}
