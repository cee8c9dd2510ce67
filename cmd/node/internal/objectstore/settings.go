package objectstore

import (
	"encoding/json"
	"fmt"
	"slices"

	"everpage/backup"
	"everpage/cluster/command"
	"everpage/cluster/fsm"
)

// Settings are those of the whole cluster, which the root of the default source keeps for a recovery. Whether TLS is
// optional is not among them: the contents of a bucket must not turn authentication off.
type Settings struct {
	Replicas int            `json:",omitempty"`
	Copies   []command.Copy `json:",omitempty"`
	Store    string         `json:",omitempty"` // where the root was written, as in store.Store.String
}

func settingsOfState(s *fsm.State) Settings {
	if s.Source.ID != "" {
		return Settings{}
	}
	settings := Settings{Replicas: s.Replicas, Copies: slices.Clone(s.Copies)}
	for i := range settings.Copies {
		settings.Copies[i].Review = nil // the next update examines the bucket again
	}
	return settings
}

func sameSettings(a, b *fsm.State) bool {
	x, y := settingsOfState(a), settingsOfState(b)
	return x.Replicas == y.Replicas && slices.Equal(x.Copies, y.Copies)
}

func (o *Objects) describeSettings(s *fsm.State, r *backup.Root) (err error) {
	if o.named() {
		return nil
	}
	settings := settingsOfState(s)
	settings.Store = o.Store.String()
	r.Settings, err = json.Marshal(settings)
	return err
}

// SettingsOf decodes the settings of a root, which may be nil. Releases before 0.7 wrote none.
func SettingsOf(r *backup.Root) (settings Settings, _ error) {
	if r == nil || r.Settings == nil {
		return settings, nil
	}
	if err := json.Unmarshal(r.Settings, &settings); err != nil {
		return settings, fmt.Errorf("the cluster's settings in the object store: %w", err)
	}
	return settings, nil
}
