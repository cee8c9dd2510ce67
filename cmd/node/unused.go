package node

import (
	"log/slog"
	"strings"

	pb "everpage/pageapi/pagepb/everpage/v1"
	"everpage/wal/pg"
)

// UnusedSetting describes keys of a node's configuration file that have no effect on it, for one reason.
type UnusedSetting struct {
	Keys   []string
	Reason string
	Remedy string // empty unless the keys are probably a mistake
}

func logUnused(log *slog.Logger, list []UnusedSetting) {
	const message = "the node does not use a setting of its configuration file"
	for _, u := range list {
		keys := strings.Join(u.Keys, ", ")
		if u.Remedy == "" {
			log.Info(message, "keys", keys, "reason", u.Reason)
		} else {
			log.Warn(message, "keys", keys, "reason", u.Reason, "remedy", u.Remedy)
		}
	}
}

func unusedToWire(list []UnusedSetting) (wire []*pb.UnusedSetting) {
	for _, u := range list {
		wire = append(wire, &pb.UnusedSetting{Keys: u.Keys, Reason: u.Reason, Remedy: pg.Text(u.Remedy)})
	}
	return wire
}
