package sim

import (
	"slices"
	"strconv"
	"strings"
	"time"

	"everpage/pageapi"
)

// Script is a list of events.
type Script []string

// String returns the script as a datadriven file that expects no output.
func (s Script) String() string { return "play\n" + strings.Join(s, "\n") + "\n----\n" }

// Faults counts the events that break something, as opposed to commands, repairs and checks.
func (s Script) Faults() int {
	count := 0
	for _, line := range s {
		name, _, _ := strings.Cut(line, " ")
		if faults[name] != nil {
			count++
		}
	}
	return count
}

// play plays events, and returns what they print.
func (w *world) play(lines string) string {
	var output strings.Builder
	for line := range strings.Lines(lines) {
		line, _, _ = strings.Cut(line, "#")
		line = strings.TrimSpace(line)
		if line == "" {
			continue
		}
		w.played.add(line)
		w.log.Info("SIM event", "event", line)
		for _, printed := range w.playEvent(line) {
			output.WriteString(printed + "\n")
		}
		for _, s := range w.sources {
			s.checkTakeOvers()
		}
	}
	return output.String()
}

// playEvent plays one line. A command prints its error, unless the line begins with "try".
func (w *world) playEvent(line string) (printed []string) {
	line, tried := strings.CutPrefix(line, "try ")
	words := strings.Fields(line)
	name, args := words[0], &arguments{w: w, words: words[1:]}
	if (name == "cluster") != (w.machines == nil) {
		w.failf("a script begins with its only cluster event")
	}
	switch {
	case faults[name] != nil:
		faults[name](w, args)
	case steps[name] != nil:
		steps[name](w, args)
	case queries[name] != nil:
		printed = queries[name](w, args)
	case commands[name] != nil:
		err := commands[name](w, args)
		w.log.Info("SIM command ended", "command", line, "error", err)
		if err != nil && !tried {
			printed = []string{name + ": " + withoutVariables(err.Error())}
		}
	default:
		w.failf("unknown event %q; see events.go", name)
	}
	if len(args.words) > 0 {
		w.failf("%s does not take %q", name, args.words)
	}
	return printed
}

// arguments are the words of an event that have not been read yet. Options have the form KEY=VALUE.
type arguments struct {
	w     *world
	words []string
}

func (a *arguments) next() string {
	if len(a.words) == 0 {
		a.w.failf("the last event lacks an argument; see events.go")
	}
	word := a.words[0]
	a.words = a.words[1:]
	return word
}

func (a *arguments) option(key, fallback string) string {
	for i, word := range a.words {
		if value, found := strings.CutPrefix(word, key+"="); found {
			a.words = slices.Delete(a.words, i, i+1)
			return value
		}
	}
	return fallback
}

func (a *arguments) flag(name string) bool {
	i := slices.Index(a.words, name)
	if i >= 0 {
		a.words = slices.Delete(a.words, i, i+1)
	}
	return i >= 0
}

func (a *arguments) number(text string) int {
	n, err := strconv.ParseUint(text, 10, 31)
	a.w.must(err)
	return int(n)
}

func (a *arguments) duration(text string) time.Duration {
	d, err := time.ParseDuration(text)
	a.w.must(err)
	return d
}

// source reads the option source=NAME.
func (a *arguments) source() *source {
	name := a.option("source", pageapi.DefaultSource)
	i := slices.IndexFunc(a.w.sources, func(s *source) bool { return s.name == name })
	if i < 0 {
		a.w.failf("unknown source %q", name)
	}
	return a.w.sources[i]
}

// machines reads a comma-separated list of node names, "leader", "follower", "member" and "all".
func (a *arguments) machines() []*machine {
	var list []*machine
	for name := range strings.SplitSeq(a.next(), ",") {
		list = append(list, a.w.machinesNamed(name)...)
	}
	return list
}

func (a *arguments) machine() *machine {
	list := a.machines()
	if len(list) != 1 {
		a.w.failf("the last event takes one node")
	}
	return list[0]
}

// hosts is like machines, but also accepts "primary", "client" and agents. It returns IP addresses.
func (a *arguments) hosts() []string {
	var ips []string
	for name := range strings.SplitSeq(a.next(), ",") {
		switch {
		case name == "client":
			ips = append(ips, clientIP)
		case isAgentName(name):
			for _, h := range a.managed().hostsNamed(name) {
				ips = append(ips, h.ip)
			}
		case name == "primary":
			for _, s := range a.w.sources {
				ips = append(ips, s.primary().ip)
			}
		default:
			for _, m := range a.w.machinesNamed(name) {
				ips = append(ips, m.ip)
			}
		}
	}
	return ips
}

func (w *world) machinesNamed(name string) []*machine {
	switch name {
	case "all":
		return w.machines
	case "leader":
		return []*machine{w.leader()}
	case "member":
		return (&arguments{w: w}).managed().member()
	case "follower":
		leader := w.leader()
		others := slices.DeleteFunc(w.machinesIn(running), func(m *machine) bool { return m == leader })
		return others[:min(1, len(others))]
	}
	i := slices.IndexFunc(w.machines, func(m *machine) bool { return m.name == name })
	if i < 0 {
		w.failf("unknown node %q: use node1 to node%d, leader, follower, member or all", name, len(w.machines))
	}
	return []*machine{w.machines[i]}
}
