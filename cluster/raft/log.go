package raft

import (
	"context"
	"log/slog"

	"github.com/hashicorp/go-hclog"
)

// hclogger passes hashicorp's log on to slog. What Raft calls info is of interest only when something is wrong with it.
type hclogger struct {
	hclog.Logger // a null logger, for the methods that Raft does not call
	log          *slog.Logger
}

func newLogger(log *slog.Logger) *hclogger { return &hclogger{hclog.NewNullLogger(), log} }

var levels = map[hclog.Level]slog.Level{
	hclog.Trace: slog.LevelDebug - 4, hclog.Debug: slog.LevelDebug - 4, hclog.Info: slog.LevelDebug, hclog.Warn: slog.LevelInfo, hclog.Error: slog.LevelWarn,
}

func (l *hclogger) Log(level hclog.Level, msg string, args ...any) {
	l.log.Log(context.Background(), levels[level], msg, args...)
}

func (l *hclogger) Trace(msg string, args ...any) { l.Log(hclog.Trace, msg, args...) }
func (l *hclogger) Debug(msg string, args ...any) { l.Log(hclog.Debug, msg, args...) }
func (l *hclogger) Info(msg string, args ...any)  { l.Log(hclog.Info, msg, args...) }
func (l *hclogger) Warn(msg string, args ...any)  { l.Log(hclog.Warn, msg, args...) }
func (l *hclogger) Error(msg string, args ...any) { l.Log(hclog.Error, msg, args...) }

func (l *hclogger) With(args ...any) hclog.Logger { return newLogger(l.log.With(args...)) }
