package succession

import (
	"cmp"
	"errors"
	"fmt"
	"slices"
	"strings"
	"time"

	"everpage/cluster/command"
	"everpage/cluster/syncrep"
	"everpage/wal/pg"
)

// Report is one node's evidence for a take-over.
type Report struct {
	Node string
	ID   string // of the node
	End  pg.LSN // of main's durable WAL on the node
	// FirstContact is the primary's position when the node first reached it on main's timeline, or 0. The node has all that
	// was acknowledged under its name since. Before, that name may have belonged to a disk that is lost. It advances
	// when the node sees one quorum replaced by another, because the new one says nothing about earlier commits.
	FirstContact pg.LSN
	InGap        bool // the primary has removed the WAL that the node needs next
	Abstains     bool // it may have lost WAL that it has acknowledged to the mount of "everpage primary"

	Setting *Observation // nil if the node has never read it

	PrimaryAnswers bool
	Asynchronous   bool     // the primary has turned synchronous_commit down
	Standbys       []string // the application name of each of the primary's standbys, as last seen; names can repeat
	Promoted       string   // address of a promoted standby that the nodes have yet to follow
}

// AddFindings adds what another report has found on the attached hosts.
func (r *Report) AddFindings(other Report) {
	r.PrimaryAnswers = r.PrimaryAnswers || other.PrimaryAnswers
	r.Asynchronous = r.Asynchronous || other.Asynchronous
	r.Promoted = cmp.Or(r.Promoted, other.Promoted)
	r.Standbys = syncrep.Merge(r.Standbys, other.Standbys)
}

// Observation is a value of synchronous_standby_names.
type Observation struct {
	Value string
	Age   time.Duration
}

// Assessment is the conclusion from the reports of the nodes.
type Assessment struct {
	End            pg.LSN       // of main's WAL on the nodes that have reported
	Silent         []string     // the other nodes
	Setting        *Observation // the latest; nil if there is none
	PrimaryAnswers bool
	Risk           error // why a successor at End could lack commits; nil if it cannot

	reports []Report
	sender  *command.Primary // nil unless the primary's mount sends the WAL
}

// Assess judges a take-over without a target. hosts are the names of all nodes of the source.
//
// A confirmed commit is on a quorum of standbys. If no quorum exists without a node that has reported, one of those has
// every confirmed commit, and no further one is confirmed once they are fenced.
func Assess(hosts []string, reports []Report) Assessment { return assess(hosts, reports, nil) }

// AssessSender is Assess for a primary whose mount sends the WAL. Its quorums are recorded.
func AssessSender(p command.Primary, hosts []string, reports []Report) Assessment {
	return assess(hosts, reports, &p)
}

func assess(hosts []string, reports []Report, sender *command.Primary) Assessment {
	a := Assessment{Silent: slices.Clone(hosts), reports: reports, sender: sender}
	for _, r := range reports {
		a.End = max(a.End, r.End)
		a.Silent = slices.DeleteFunc(a.Silent, func(name string) bool { return name == r.Node })
		a.PrimaryAnswers = a.PrimaryAnswers || r.PrimaryAnswers
		if r.Setting != nil && (a.Setting == nil || r.Setting.Age < a.Setting.Age) {
			a.Setting = r.Setting
		}
	}
	if sender != nil {
		a.Setting = nil
		a.Risk = QuorumsRisk(*sender, Voters(reports))
		return a
	}
	a.Risk = a.primaryRisk(reports)
	if a.Risk == nil {
		a.Risk = a.quorumRisk(reports)
	}
	return a
}

// Confirm repeats an assessment with the reports of the nodes that are fenced now. They have not asked the primary again,
// so what any node found there still counts.
func (a Assessment) Confirm(hosts []string, fenced []Report) Assessment {
	fenced = slices.Clone(fenced)
	for i := range fenced {
		r := &fenced[i]
		for _, earlier := range a.reports {
			r.AddFindings(earlier)
		}
		r.Setting = a.Setting
	}
	return assess(hosts, fenced, a.sender)
}

// OnceStopped returns the assessment that would follow if the primary were stopped now.
func (a Assessment) OnceStopped() Assessment {
	reports := slices.Clone(a.reports)
	for i := range reports {
		reports[i].PrimaryAnswers = false
		reports[i].Asynchronous = false
	}
	return assess(a.nodes(), reports, a.sender)
}

// primaryRisk looks for commits that reach no node.
func (a Assessment) primaryRisk(reports []Report) error {
	for _, r := range reports {
		switch {
		case r.InGap && r.End == a.End:
			return errors.New("the history has a gap, because the primary has removed WAL that no node has")
		case r.Promoted != "":
			return fmt.Errorf("a standby at %s has been promoted, and the nodes do not follow it yet", r.Promoted)
		case r.Asynchronous:
			return errors.New("the primary still answers, and commits without the nodes because of its synchronous_commit; stop it first")
		}
	}
	return nil
}

// quorumRisk looks for commits that only others than the reporting nodes may have.
func (a Assessment) quorumRisk(reports []Report) error {
	var setting syncrep.Setting
	if a.Setting != nil {
		setting = syncrep.Parse(a.Setting.Value)
	}
	if setting.Quorum() == 0 {
		switch {
		case a.PrimaryAnswers:
			return fmt.Errorf("the primary still answers, and can commit without the nodes (%s); stop it first", a.Assumption())
		case len(a.Silent) > 0:
			return fmt.Errorf("the last commits may be only on %s, which did not respond (%s)", strings.Join(a.Silent, ", "), a.Assumption())
		}
		return nil
	}

	// A listed standby that no node has seen counts if it could still connect, or if commits were impossible without it.
	// Otherwise it is a caveat, like those that an asterisk admits.
	outsiders := slices.Concat(a.Silent, a.otherStandbys())
	if a.PrimaryAnswers || len(setting.Matching(a.nodes())) < setting.Quorum() {
		outsiders = append(outsiders, a.unseenStandbys()...)
	}
	var newcomers []string
	for _, r := range reports {
		if r.FirstContact == 0 || r.FirstContact > a.End {
			newcomers = append(newcomers, r.Node)
		}
	}
	if a.PrimaryAnswers && len(newcomers) == len(reports) {
		return errors.New("the primary still answers, and may have confirmed commits that the nodes have yet to receive; " +
			"give back any pending take-over, and wait until they have caught up")
	}
	outsiders = setting.Matching(outsiders)
	newcomers = setting.Matching(newcomers)
	switch {
	case len(outsiders) >= setting.Quorum():
		return fmt.Errorf("commits can be confirmed by %s alone, which cannot be asked or fenced (%s)", strings.Join(outsiders, ", "), a.Assumption())
	case len(outsiders) > 0 && len(outsiders)+len(newcomers) >= setting.Quorum():
		return fmt.Errorf("the last commits may be only on %s, which cannot be asked, because %s never caught up with this primary (%s)",
			strings.Join(outsiders, ", "), strings.Join(newcomers, ", "), a.Assumption())
	}
	return nil
}

// WaitsForNodes reports whether every quorum of the primary's known standbys includes a node.
func (a Assessment) WaitsForNodes() bool {
	if a.Setting == nil || slices.ContainsFunc(a.reports, func(r Report) bool { return r.Asynchronous }) {
		return false
	}
	setting := syncrep.Parse(a.Setting.Value)
	others := slices.Concat(a.unseenStandbys(), a.otherStandbys())
	return len(setting.Matching(others)) < setting.Quorum()
}

// nodes returns the names of all nodes of the source.
func (a Assessment) nodes() []string {
	nodes := slices.Clone(a.Silent)
	for _, r := range a.reports {
		nodes = append(nodes, r.Node)
	}
	return nodes
}

// Assumption describes the setting on which the assessment relies.
func (a Assessment) Assumption() string {
	if a.Setting == nil {
		return "no responding node knows synchronous_standby_names"
	}
	return fmt.Sprintf("synchronous_standby_names was '%s' %s ago", a.Setting.Value, a.Setting.Age.Round(time.Second))
}

// Caveats lists what a take-over relies on, but could not verify.
func (a Assessment) Caveats() (caveats []string) {
	if a.sender != nil {
		return nil
	}
	if len(a.Silent) > 0 {
		caveats = append(caveats, fmt.Sprintf("%s did not confirm the fence; %s", strings.Join(a.Silent, ", "), a.Assumption()))
	}
	if standbys := a.otherStandbys(); len(standbys) > 0 {
		caveats = append(caveats, fmt.Sprintf("the old primary has other standbys (%s); one that replays WAL beyond this directory's position "+
			"cannot follow it, and must be created again", strings.Join(standbys, ", ")))
	}
	if unseen := a.unseenStandbys(); len(unseen) > 0 {
		caveats = append(caveats, fmt.Sprintf("synchronous_standby_names lists %s, which the nodes have not seen; if such a standby exists, "+
			"it may have confirmed commits that this directory lacks", strings.Join(unseen, ", ")))
	}
	switch {
	case a.Setting == nil || a.Setting.Value == "":
		caveats = append(caveats, fmt.Sprintf("any commits that no node had received are lost, because %s", a.Assumption()))
	case syncrep.Parse(a.Setting.Value).Standbys().Any > 0:
		caveats = append(caveats, fmt.Sprintf("a standby that the nodes have not seen could confirm commits, because %s", a.Assumption()))
	case !a.PrimaryAnswers:
		caveats = append(caveats, fmt.Sprintf("the old primary could not be asked; %s, and commits that did not wait for the nodes may be lost", a.Assumption()))
	}
	return caveats
}

// otherStandbys returns a name for each of the primary's standbys that is not a node. PostgreSQL counts connections
// toward a quorum, so names repeat. A node has only one, and a second one with its name is another standby.
func (a Assessment) otherStandbys() []string {
	var seen []string
	for _, r := range a.reports {
		seen = syncrep.Merge(seen, r.Standbys)
	}
	others := syncrep.Without(seen, a.nodes())
	slices.Sort(others)
	return others
}

// unseenStandbys returns the listed names that belong to neither a node nor a known standby.
func (a Assessment) unseenStandbys() []string {
	if a.Setting == nil {
		return nil
	}
	listed := syncrep.Distinct(syncrep.Parse(a.Setting.Value).Standbys().Names)
	return syncrep.Without(listed, slices.Concat(a.nodes(), a.otherStandbys()))
}
