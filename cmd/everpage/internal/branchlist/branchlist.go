// Package branchlist has branches as the commands print them.
package branchlist

import (
	"cmp"
	"net/url"
	"slices"
	"strings"
	"time"

	"everpage/cmd/internal/values"
	pb "everpage/pageapi/pagepb/everpage/v1"
	"everpage/wal/pg"
)

// Branch is the JSON form of a branch.
type Branch struct {
	Name       string     `json:"name"`
	Source     string     `json:"source"`
	Parent     string     `json:"parent"` // a branch, or the source
	Depth      int        `json:"depth"`  // in a list: how many of its ancestors precede it
	State      string     `json:"state"`  // asleep, awake, failed, incomplete, expired or revoked
	Failure    string     `json:"failure,omitempty"`
	Endpoint   string     `json:"door,omitempty"` // that runs its server
	Owner      string     `json:"owner,omitempty"`
	Restricted bool       `json:"restricted"`
	Masked     bool       `json:"masked"`
	Database   string     `json:"database"`
	Login      string     `json:"login"`
	Number     uint32     `json:"number"`
	Fork       pg.LSN     `json:"fork_lsn"`
	Created    time.Time  `json:"created"`
	Expires    *time.Time `json:"expires,omitempty"`
	Bytes      uint64     `json:"bytes"`
	StoreBytes uint64     `json:"store_bytes"`
	URL        string     `json:"url,omitempty"`
	RootCert   string     `json:"root_cert,omitempty"` // the file of the CA that URL names

	Label            string   `json:"label,omitempty"` // the name as it was given, if that differs from the identifier in Name
	Masking          string   `json:"masking"`         // none, privileges or erased
	KeepLargeObjects bool     `json:"keep_large_objects"`
	Outdated         bool     `json:"outdated"`             // its data predates the current masking script
	OlderData        []string `json:"older_data,omitempty"` // after reset --init: its descendants
	Revert           string   `json:"revert,omitempty"`     // after a restore: the command that takes it back

	Notes           []string `json:"notes,omitempty"`            // after create and reset: about the script
	MaskingWarnings []string `json:"masking_warnings,omitempty"` // those of Notes that are printed as warnings
	RefreshFailure  string   `json:"refresh_failure,omitempty"`  // in a list: why its last refresh has failed
}

// New describes a branch. It has a URL if endpoint is given.
func New(b *pb.Branch, endpoint string) Branch {
	v := Branch{
		Name: b.Name, Source: b.Source, Parent: b.Parent, State: b.State, Failure: b.Failure, Endpoint: b.Door, Owner: b.Owner,
		Restricted: b.Restricted, Masked: b.Masked,
		Database: b.Database, Login: b.Login, Number: b.Number, Fork: pg.LSN(b.ForkLsn), Created: time.UnixMicro(b.CreatedUs).Truncate(time.Second),
		Bytes: b.Bytes, StoreBytes: b.StoreBytes, Label: b.Label, RefreshFailure: b.RefreshFailure,
		Masking: strings.ToLower(strings.TrimPrefix(b.Masking.String(), "MASKING_")), KeepLargeObjects: b.KeepLargeObjects, Outdated: b.Outdated,
	}
	if b.ExpiresUs != 0 {
		v.Expires = new(time.UnixMicro(b.ExpiresUs).Truncate(time.Second))
	}
	if endpoint == "" {
		return v
	}
	u := url.URL{Scheme: "postgresql", User: url.UserPassword(b.Login, b.Password), Host: endpoint}
	v.URL = u.String() + "/" + escape(b.Database)
	return v
}

// escape leaves only characters that mean nothing to a URL or a shell.
func escape(text string) string { return strings.ReplaceAll(url.QueryEscape(text), "+", "%20") }

// Tree orders branches so that each is followed by its children.
func Tree(all []*pb.Branch) []Branch {
	children, listed := map[string][]*pb.Branch{}, map[string]bool{}
	for _, b := range all {
		listed[b.Name] = true
	}
	all = slices.SortedFunc(slices.Values(all), func(a, b *pb.Branch) int { return cmp.Or(cmp.Compare(a.Source, b.Source), cmp.Compare(a.Name, b.Name)) })
	for _, b := range all {
		parent := ""
		if listed[b.Parent] {
			parent = b.Parent
		}
		children[parent] = append(children[parent], b)
	}
	list := []Branch{}
	var add func(parent string, depth int)
	add = func(parent string, depth int) {
		for _, b := range children[parent] {
			v := New(b, "")
			v.Depth = depth
			list = append(list, v)
			add(b.Name, depth+1)
		}
	}
	add("", 0)
	return list
}

// Descendants names the branches that were made from a branch, directly or not, parents first.
func Descendants(all []*pb.Branch, name string) (names []string) {
	below := map[string]bool{name: true}
	for _, b := range Tree(all) {
		if below[b.Parent] {
			names, below[b.Name] = append(names, b.Name), true
		}
	}
	return names
}

// OlderDataWarning is a line about the branches that a new script has not reached; empty if there are none.
func OlderDataWarning(names []string) string {
	if len(names) == 0 {
		return ""
	}
	return "warning: these branches still have older data, and those of developers are closed: " + strings.Join(names, ", ") +
		`; remove them, or run "everpage branch reset NAME latest" in this order` + "\n"
}

// Rows is a tree as a table.
func Rows(tree []Branch) [][]string {
	rows := [][]string{{"NAME", "PARENT", "STATE", "OWNER", "SIZE", "AGE", "EXPIRES"}}
	labels := map[string]string{}
	for _, b := range tree {
		labels[b.Name] = b.Label
		expires := "never"
		if b.Expires != nil {
			if expires = "in " + values.Age(time.Until(*b.Expires)); b.State == "expired" {
				expires = values.Age(time.Since(*b.Expires)) + " ago"
			}
		}
		rows = append(rows, []string{
			strings.Repeat("  ", b.Depth) + cmp.Or(b.Label, b.Name), cmp.Or(labels[b.Parent], b.Parent), b.State, pg.Text(cmp.Or(b.Owner, "-")), pg.FormatSize(b.Bytes), values.Age(time.Since(b.Created)), expires,
		})
	}
	return rows
}
