package datadir

import (
	"fmt"
	"regexp"
	"slices"
	"strings"

	"everpage/wal/pg"
)

// AncestrySetting repeats a copy's timeline history for roles that cannot read files. Its value is the timeline and the
// lines of the history file, separated by semicolons. It is outdated on a server that is on another timeline.
const AncestrySetting = "everpage.ancestry"

var inheritedAncestry = regexp.MustCompile(`(?m)^everpage\.ancestry\b.*\n?`)

// withAncestry returns the content of a configuration file of a new server. Its AncestrySetting goes into
// postgresql.conf, and replaces that of a source which is itself a copy.
func withAncestry(f ConfigFile, timeline pg.TimelineID, history []byte) []byte {
	if inheritedAncestry.Match(f.Content) {
		f.Content = inheritedAncestry.ReplaceAll(f.Content, nil)
	}
	if f.Path != mainConf {
		return f.Content
	}
	value := strings.Map(func(r rune) rune {
		switch {
		case r == '\n':
			return ';'
		case r < ' ' || r > '~': // the name of a restore point can be in any encoding
			return ' '
		}
		return r
	}, fmt.Sprintf("%d\n%s", timeline, history))
	return append(endLine(slices.Clip(f.Content)), pg.SettingLine(AncestrySetting, value)...)
}
