package datadir

import (
	"fmt"
	"regexp"
	"strings"

	"everpage/wal/pg"
)

// LineageSetting repeats a copy's timeline history for roles that cannot read files. Its value is the timeline and the
// lines of the history file, separated by semicolons. It is outdated on a server that is on another timeline.
const LineageSetting = "everpage.lineage"

var inheritedLineage = regexp.MustCompile(`(?m)^everpage\.lineage\b.*\n?`)

// withLineage returns a configuration file with the LineageSetting of a new server.
func withLineage(conf []byte, timeline pg.TimelineID, history []byte) []byte {
	value := strings.Map(func(r rune) rune {
		switch {
		case r == '\n':
			return ';'
		case r < ' ' || r > '~': // the name of a restore point can be in any encoding
			return ' '
		}
		return r
	}, fmt.Sprintf("%d\n%s", timeline, history))
	return append(endLine(inheritedLineage.ReplaceAll(conf, nil)), pg.SettingLine(LineageSetting, value)...)
}
