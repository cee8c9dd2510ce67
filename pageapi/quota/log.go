package quota

import (
	"log/slog"

	"everpage/cluster/ratelog"
)

// Log calls ratelog.New.
func Log(l *slog.Logger) *slog.Logger { return ratelog.New(l) }
