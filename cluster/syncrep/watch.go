package syncrep

import (
	"sync/atomic"
	"time"
)

// This file tells a node whether it may delay its acknowledgements. PostgreSQL does not notify a standby that it has become
// synchronous, so the node relies on its last regular look at the setting. An outdated answer delays commits, but loses none.
//
// Asking for each batch would fill the primary's audit log.

// answerLasts is how long a look is relied on if the next one fails. It exceeds the longest time between two looks.
const answerLasts = 30 * time.Second

// Watch remembers whether synchronous_standby_names matches one standby.
type Watch struct {
	standby   string
	unmatched atomic.Pointer[time.Time] // when the setting was last read; nil if it matched or is unknown
}

// NewWatch returns a Watch for the standby with an application_name.
func NewWatch(standby string) *Watch { return &Watch{standby: standby} }

// Observe records a value of the setting that was just read.
func (w *Watch) Observe(setting string) {
	if Parse(setting).priority(w.standby) >= 0 {
		w.unmatched.Store(nil)
		return
	}
	w.unmatched.Store(new(time.Now()))
}

// Forget makes the setting unknown. It is for each new connection, since a standby is often named right after it has
// connected.
func (w *Watch) Forget() { w.unmatched.Store(nil) }

// Asynchronous reports whether the setting was recently seen not to match the standby.
func (w *Watch) Asynchronous() bool {
	at := w.unmatched.Load()
	return at != nil && time.Since(*at) < answerLasts
}
