package sqlproxy

import (
	"cmp"
	"errors"
	"fmt"
	"maps"
	"strings"
	"sync"
	"time"
)

// wanted is what a client's startup message asks for.
type wanted struct {
	user, database string
	login          string // the user as the client wrote it, which may name a branch
	path           string // the database as the client wrote it, which may begin with a source
	source         string // of the setting; empty: it was not set
	prefixed       bool   // path does begin with a source; set by Proxy.choose
	target         string // a moment, as text
	zone           string
	options        string // without the target and the source
	replication    bool   // a data directory, not queries
	logical        bool   // replication=database, which also names a database
}

// atSetting names the moment in a client's options, for databases with an @ in their name.
const atSetting = "everpage.at"

// sourceSetting names the source in a client's options. The name of the database is then taken as it is.
const sourceSetting = "everpage.source"

// truncated cuts a name as PostgreSQL does before it looks it up.
func truncated(name string) string {
	const maxName = 63 // NAMEDATALEN - 1
	return name[:min(len(name), maxName)]
}

// parseWanted splits the name of a database from its moment, which stands behind the last @ or in the options.
func parseWanted(parameters map[string]string) (w wanted, err error) {
	defer func() { w.path, w.database = w.database, truncated(w.database) }()
	w.login, w.user, w.zone = parameters["user"], truncated(parameters["user"]), parameters["TimeZone"]
	named := false // a moment, by the setting
	var sources []string
	for name, value := range parameters {
		switch strings.ToLower(name) {
		case "timezone":
			w.zone = value
		case atSetting: // as drivers send settings that they don't know
			w.target, named = value, true
		case sourceSetting:
			sources = append(sources, strings.TrimSpace(value))
		}
	}
	if w.user == "" {
		return w, &refusal{code: codeAuthorization, message: "no PostgreSQL user name specified in startup packet"}
	}
	if value, given := parameters["replication"]; given {
		value = strings.ToLower(value)
		w.logical = value == "database"
		w.replication = !strings.HasPrefix("false", value) && !strings.HasPrefix("no", value) && value != "0" && value != "of" && value != "off"
	}
	w.database = parameters["database"]
	if w.database == "" {
		w.database = w.user
	}
	var rest []string
	words := splitOptions(parameters["options"])
	for i := 0; i < len(words); i++ {
		name, value := setting(words[i])
		taken := 1
		if words[i] == "-c" && i+1 < len(words) {
			name, value = setting("--" + words[i+1])
			taken = 2
		}
		switch strings.ToLower(name) {
		case atSetting:
			w.target, named = value, true
		case sourceSetting:
			sources = append(sources, strings.TrimSpace(value))
		default:
			rest = append(rest, words[i:i+taken]...)
		}
		if strings.EqualFold(name, "timezone") {
			w.zone = value
		}
		i += taken - 1
	}
	w.options = joinOptions(rest)
	for _, w.source = range sources {
		if w.source == "" || w.source != sources[0] {
			return w, &TargetError{errors.New("the source is empty, or is set to different values"), "Set everpage.source once, to the name of a source."}
		}
	}
	emptySetting := named && strings.TrimSpace(w.target) == ""
	emptySuffix := !named && w.replication && strings.HasSuffix(strings.TrimSpace(w.database), "@")
	if emptySetting || emptySuffix {
		return w, &TargetError{errors.New("the target is empty"), "Set everpage.at to a time, an LSN or the name of a restore point."}
	}
	if named || w.replication {
		return w, nil
	}
	if database, at, found := strings.CutLast(w.database, "@"); found {
		w.database, w.target = database, strings.TrimSpace(at)
		if w.database == "" {
			w.database = w.user
		}
		if w.target == "" {
			return w, noTarget(w)
		}
	}
	return w, nil
}

func noTarget(w wanted) error {
	d := cmp.Or(w.path, w.database)
	return &TargetError{
		fmt.Errorf("no target specified for database %q", d),
		fmt.Sprintf("Connect to '%s@10 minutes ago', '%s@2026-03-01 12:00', '%s@0/16B3740' or '%s@RESTORE_POINT', or set options='-c everpage.at=…'.", d, d, d, d),
	}
}

// setting reads --name=value and -cname=value.
func setting(word string) (name, value string) {
	text, ok := strings.CutPrefix(word, "--")
	if !ok {
		if text, ok = strings.CutPrefix(word, "-c"); !ok || text == "" {
			return "", ""
		}
	}
	name, value, _ = strings.Cut(text, "=")
	return strings.ReplaceAll(name, "-", "_"), value
}

// splitOptions splits at blanks, but for those behind a backslash (pg_split_opts).
func splitOptions(text string) (words []string) {
	var word strings.Builder
	began := false
	for i := 0; i < len(text); i++ {
		switch c := text[i]; {
		case strings.IndexByte(" \t\n\r\v\f", c) >= 0:
			if began {
				words = append(words, word.String())
			}
			word.Reset()
			began = false
		default:
			if c == '\\' && i+1 < len(text) {
				i++
			}
			began = true
			word.WriteByte(text[i])
		}
	}
	if began {
		words = append(words, word.String())
	}
	return words
}

func joinOptions(words []string) string {
	escape := strings.NewReplacer(`\`, `\\`, " ", `\ `, "\t", "\\\t", "\n", "\\\n", "\r", "\\\r", "\v", "\\\v", "\f", "\\\f")
	out := make([]string, len(words))
	for i, w := range words {
		out[i] = escape.Replace(w)
	}
	return strings.Join(out, " ")
}

// forwarded are the parameters for the server of that moment.
func (w wanted) forwarded(parameters map[string]string) map[string]string {
	out := maps.Clone(parameters)
	out["user"], out["database"] = w.user, w.database
	delete(out, "replication")
	delete(out, "options")
	if w.options != "" {
		out["options"] = w.options
	}
	return out
}

// moments remembers what relative targets meant: the sessions of a user with the same text are at the same moment, for as long as there are such sessions, and a while longer.
type moments struct {
	mu    sync.Mutex
	known map[[3]string]*fixed
}

// fixed is what a target meant. Who comes first finds that out, and the others wait.
type fixed struct {
	found chan struct{} // closed then
	Moment
	err      error
	sessions int
	began    time.Time // when the first one arrived
	left     time.Time // when the last one did
}

const (
	maxMoments = 10_000          // that are remembered
	fixedFor   = 5 * time.Minute // after the last session has left, as long as its server stays if nobody wrote to it
)

// find tells what a target means. release ends the session that asked.
func (f *moments) find(user, target, zone string, kept func(Moment) bool, resolve func() (Moment, error)) (m Moment, release func(), err error) {
	if strings.EqualFold(strings.TrimSpace(target), "latest") { // unlike "now", it is never shared
		m, err = resolve()
		return m, func() {}, err
	}
	key := [3]string{user, target, zone}
	f.mu.Lock()
	x := f.known[key]
	first := x == nil || x.sessions == 0 && (time.Since(x.left) > fixedFor || !kept(x.Moment))
	if first {
		if f.known == nil || len(f.known) >= maxMoments {
			f.known = map[[3]string]*fixed{}
		}
		x = &fixed{found: make(chan struct{}), began: time.Now()}
		f.known[key] = x
	}
	x.sessions++
	f.mu.Unlock()
	release = func() {
		f.mu.Lock()
		defer f.mu.Unlock()
		x.sessions--
		x.left = time.Now()
		if x.err != nil && f.known[key] == x {
			delete(f.known, key)
		}
	}
	if first {
		x.Moment, x.err = resolve()
		close(x.found)
	}
	<-x.found
	if m = x.Moment; m.Latest && !first {
		m.Note = strings.TrimSuffix(fmt.Sprintf(`warning: an earlier session fixed %q %s ago, so later commits are missing; the target "latest" has them; %s`,
			target, time.Since(x.began).Round(time.Second), m.Note), "; ")
	}
	return m, release, x.err
}
