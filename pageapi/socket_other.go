//go:build !linux

package pageapi

import "time"

// setUserTimeout does nothing: TCP_USER_TIMEOUT is specific to Linux. Keepalives and the time limits of requests still
// detect a dead peer.
func setUserTimeout(uintptr, time.Duration) error { return nil }
