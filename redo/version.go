//go:build !refuse

package redo

import "everpage/wal"

// Version must be incremented by each release that can redo records that its predecessor could not. Records that failed
// under an older version are retried.
const Version = 1

// refused is of the builds that tests make with the tag refuse.
func refused(*wal.Record) error { return nil }

func refusedDelta(*Delta) error { return nil }
