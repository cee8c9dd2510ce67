package recovery

import (
	"context"
	"net/url"
	"strings"

	"everpage/backup"
	"everpage/cluster"
	"everpage/cluster/command"
	"everpage/cmd/node/internal/objectstore"
)

// origin says how the store that is recovered from relates to the one that the old cluster wrote to.
type origin int

const (
	sameStore  origin = iota // its heartbeat tells whether that cluster runs
	otherURL                 // a copy by another tool, or the same store by another name
	secondCopy               // made by "everpage backup copy"
)

// recoverSettings restores the settings of the whole cluster from the root of the default source, which may be nil.
func (r *Recovery) recoverSettings(ctx context.Context, top *backup.Root, c *cluster.Cluster) error {
	if top == nil {
		return nil
	}
	settings, err := objectstore.SettingsOf(top)
	if err != nil {
		return err
	}
	r.origin = r.originOf(top, settings)
	if settings.Replicas != 0 && c.State().Replicas == 0 { // --replicas takes precedence
		if _, err := c.Propose(ctx, &command.SetReplicas{Replicas: settings.Replicas, Recovered: true}); err != nil {
			return err
		}
	}
	for _, copied := range settings.Copies {
		if top.IsCopy() && isLocationOf(copied.Location, r.Objects.String()) {
			r.Log.Warn(`the second copy is now the cluster's object store; make another with "everpage backup copy"`, "store", copied.Location)
			continue
		}
		if _, err := c.Propose(ctx, &command.RecordCopy{Copy: copied}); err != nil {
			return err
		}
	}
	return nil
}

func (r *Recovery) originOf(top *backup.Root, settings objectstore.Settings) origin {
	switch {
	case top.IsCopy():
		return secondCopy
	case settings.Store != "" && settings.Store != r.Objects.String():
		return otherURL
	}
	return sameStore
}

// isLocationOf reports whether the URL of a recorded copy names a store, whose description has no endpoint.
func isLocationOf(location, store string) bool {
	u, err := url.Parse(location)
	return err == nil && strings.TrimRight(u.Scheme+"://"+u.Host+u.Path, "/") == strings.TrimRight(store, "/")
}
