package pg

import (
	"fmt"
	"hash/fnv"
	"strings"
)

// MaxSlotName is NAMEDATALEN - 1.
const MaxSlotName = 63

// SlotName names a replication slot everpage_<owner>_<node>. A name that is too long is cut and ends with a hash of the
// whole.
func SlotName(owner, node string) string {
	name := "everpage_" + SlotPart(owner) + "_" + SlotPart(node)
	if len(name) <= MaxSlotName {
		return name
	}
	h := fnv.New32a()
	h.Write([]byte(name)) // never fails
	return fmt.Sprintf("%s_%08x", name[:MaxSlotName-9], h.Sum32())
}

// SlotPart restricts s to the characters that ReplicationSlotValidateName allows.
func SlotPart(s string) string {
	return strings.Map(func(r rune) rune {
		switch {
		case r >= 'a' && r <= 'z', r >= '0' && r <= '9':
			return r
		case r >= 'A' && r <= 'Z':
			return r - 'A' + 'a'
		}
		return '_'
	}, s)
}
