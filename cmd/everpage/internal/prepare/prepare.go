// Package prepare writes the psql script that prepares a server for "everpage attach".
//
// A node that cannot log in knows next to nothing about the server. The script therefore has each step that is not
// known to be done, and tests on the server whether the step is needed. It can be run repeatedly.
package prepare

import (
	"errors"
	"fmt"
	"net/netip"
	"slices"
	"strings"

	"everpage/pageapi"
	pb "everpage/pageapi/pagepb/everpage/v1"
	"everpage/wal/stream"
)

// Request is what a dry run was given, and what it has found.
type Request struct {
	Conninfo  string
	Standby   bool     // the connection string names a standby
	AllowFrom []string // results of ParseNetwork; if empty, the address that the server has refused

	Checks  []*pb.Preflight // empty if the node could not log in
	Refusal string          // why it could not
}

// steps are the parts of a script.
type steps struct {
	Role     string
	Database string // empty if the connection string names none
	Standby  bool

	Login      bool   // create the role, or give it its attributes
	Verifier   string // of the password, if there is one
	Grants     bool
	HBALines   []string
	LimitSlots bool
	Unchecked  bool     // the server's settings are not known
	Restart    []string // statements that take effect with a restart
}

// restartSettings are the checks whose remedy is an ALTER SYSTEM that needs a restart.
var restartSettings = []string{"wal_level", "max_wal_senders", "max_replication_slots"}

// Covers reports whether a script has the remedy of a check.
func Covers(c *pb.Preflight) bool {
	others := []string{stream.NeedRole, stream.NeedHBA, stream.NeedGrants, "max_slot_wal_keep_size"}
	return slices.Contains(others, c.Name) || slices.Contains(restartSettings, c.Name)
}

// Remaining returns the checks that a script does nothing about.
func Remaining(checks []*pb.Preflight) []*pb.Preflight {
	noSenders := slices.ContainsFunc(checks, func(c *pb.Preflight) bool { return c.Name == "max_wal_senders" && c.Level == "error" })
	return slices.DeleteFunc(slices.Clone(checks), func(c *pb.Preflight) bool {
		return Covers(c) || (c.Name == stream.NeedReplication && noSenders)
	})
}

// LoginRefused reports whether a node's error may be due to a missing role or a missing line in pg_hba.conf.
func LoginRefused(err error) bool {
	return pageapi.ReasonOf(err) == pageapi.LoginRefused
}

// ParseNetwork returns an address or a network as pg_hba.conf has it.
func ParseNetwork(text string) (string, error) {
	text = strings.TrimSpace(text)
	if slices.Contains([]string{"all", "samehost", "samenet"}, text) {
		return text, nil
	}
	if address, err := netip.ParseAddr(text); err == nil {
		return netip.PrefixFrom(address, address.BitLen()).String(), nil
	}
	network, err := netip.ParsePrefix(text)
	if err != nil {
		return "", fmt.Errorf("%q is not an IP address, a network such as 10.0.0.0/24, samehost, samenet or all", text)
	}
	return network.Masked().String(), nil
}

// Script returns the script, or "" if the server needs nothing.
func Script(r Request) (string, error) {
	s := steps{
		Role:      stream.ConninfoValue(r.Conninfo, "user"),
		Database:  stream.ConninfoValue(r.Conninfo, "dbname"),
		Standby:   r.Standby,
		Login:     r.check(stream.NeedRole).GetLevel() != "ok",
		Grants:    r.check(stream.NeedGrants).GetLevel() != "ok",
		Unchecked: len(r.Checks) == 0,
	}
	s.LimitSlots = s.Unchecked || r.check("max_slot_wal_keep_size").GetRemedy() != ""
	for _, name := range restartSettings {
		if remedy := r.check(name).GetRemedy(); remedy != "" {
			s.Restart = append(s.Restart, remedy)
		}
	}
	networks, err := r.networks(s.Role, s.Database)
	if err != nil {
		return "", err
	}
	for _, network := range networks {
		line, err := stream.HBALine(s.Role, s.Database, network)
		if err != nil {
			return "", err
		}
		s.HBALines = append(s.HBALines, line)
	}

	namesRole := s.Login || s.Grants || len(s.HBALines) > 0
	switch {
	case !namesRole && !s.LimitSlots && len(s.Restart) == 0:
		return "", nil
	case namesRole && s.Role == "":
		return "", errors.New("the connection string must name the role, as in user=replicator")
	case namesRole && s.Database == "" && stream.ConninfoValue(r.Conninfo, "service") != "":
		return "", errors.New("the connection string must name the database of its service, as in dbname=postgres")
	case strings.ContainsAny(s.Role+s.Database, "\r\n"):
		return "", errors.New("the name of the role or of the database has a line break")
	}
	if password := stream.ConninfoValue(r.Conninfo, "password"); password != "" && s.Login {
		s.Verifier, err = verifier(password)
		if err != nil {
			return "", err
		}
	}
	return s.script()
}

// check returns the check with a name, or nil.
func (r Request) check(name string) *pb.Preflight {
	for _, c := range r.Checks {
		if c.Name == name {
			return c
		}
	}
	return nil
}

// networks returns what pg_hba.conf must admit. Without AllowFrom that is nothing, unless the server has said so.
func (r Request) networks(role, database string) ([]string, error) {
	if len(r.AllowFrom) > 0 {
		return r.AllowFrom, nil
	}
	refusals := r.Refusal
	for _, c := range r.Checks {
		refusals += "\n" + c.Message
	}
	if address := stream.RefusedAddress(refusals); address != "" {
		return []string{address}, nil
	}
	if strings.Contains(refusals, stream.ErrNoHBA.Error()) {
		// The node has advised no line, because there is none for these names.
		if err := stream.CheckHBANames(role, database); err != nil {
			return nil, err
		}
		return nil, errors.New("the node's address is not known; specify it with --allow-from")
	}
	return nil, nil
}
