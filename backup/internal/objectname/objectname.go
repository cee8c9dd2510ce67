// Package objectname recognizes the names that Everpage gives to objects. Other programs may have files in the same
// store, even in the same directories, so whoever deletes what a listing has found asks here first.
package objectname

import (
	"regexp"
	"strings"
)

const randomText = `[A-Z2-7]{26,}` // from rand.Text

// deletable has the formats of all releases. Claims and keys are left out, because they are never deleted.
var deletable = regexp.MustCompile(`^(sources/[^/]+\.[^/]+/)?(` + strings.Join([]string{
	`(layers|manifests)/\d+/[0-9a-f]{8,16}-[0-9a-f]{32}-[0-9a-f]{12}`,
	`wal/\d+(-\d+)?/[0-9A-F]{8}/[0-9A-F]{24}(\.[0-9A-F]{8}-[0-9A-F]{8}-[0-9a-f]{8})?`,
	`wal/\d+(-\d+)?/[0-9A-F]{8}\.history`,
	`root/[0-9a-f]{16}-[0-9a-f]{16}`,
	`owner/heartbeat-[^/]*-` + randomText,
	`probe/[^/]+-[0-9a-f]{16}`,
	`mark/` + randomText,
	`probe/examine-` + randomText,
	`\.new/` + randomText,
}, "|") + `)$`)

// Deletable reports whether a name is that of an object which Everpage writes, and deletes once it is not needed. The
// name is relative to the store, or to the directory of a source.
func Deletable(name string) bool { return deletable.MatchString(name) }
