package sim

// This file lets a script wait for a message in the log, to aim a fault at a short phase.

import (
	"bytes"
	"context"
	"strings"
	"sync/atomic"
	"time"
)

// logWatch receives every line of the log.
type logWatch struct {
	observer atomic.Pointer[func(line []byte)] // nil unless an event waits
}

func (l *logWatch) Write(line []byte) (int, error) {
	if observe := l.observer.Load(); observe != nil {
		(*observe)(line)
	}
	return len(line), nil
}

func (w *world) awaitLog(a *arguments) {
	text := []byte(strings.ReplaceAll(a.next(), "+", " "))
	ctx, seen := context.WithTimeout(w.ctx, time.Minute)
	defer seen()
	observe := func(line []byte) {
		if bytes.Contains(line, text) {
			seen()
		}
	}
	w.logWatch.observer.Store(&observe)
	<-ctx.Done()
	w.logWatch.observer.Store(nil)
}
