package storecopy

// This file examines the copy's bucket, as a node does its own. No problem stops an update, because an endangered copy is
// better than none. A directory has no settings, and what it lacks makes the first write fail.

import (
	"context"
	"fmt"

	"everpage/backup"
	"everpage/backup/store"
)

const probeDir = "probe/"

// examine tests the bucket once, before the first write, which then knows whether it can be conditional.
func (u *update) examine(ctx context.Context) {
	bucket, ok := u.To.(*store.S3)
	if !ok || u.examined {
		return
	}
	u.examined = true
	problems, err := store.ExamineCopy(ctx, bucket, probeDir)
	if err != nil {
		problems = []store.Problem{{What: "it could not be tested: " + err.Error(), Remedy: "the next update tests it again", Warning: true}}
	}
	u.result.Problems = problems
}

// review adds the problems of the bucket's settings, and warns of all. It follows the writes, whose locks it reads.
func (u *update) review(ctx context.Context) {
	if !u.examined {
		return
	}
	guard := backup.Guard{Store: u.To}
	u.result.Problems = append(u.result.Problems, guard.Review(ctx)...)
	for _, p := range u.result.Problems {
		u.result.Warnings = append(u.result.Warnings, fmt.Sprintf("the copy in %s: %s", u.To, p))
	}
}
