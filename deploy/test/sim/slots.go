package sim

import (
	"regexp"

	"everpage/cmd/doctor"
	pb "everpage/pageapi/pagepb/everpage/v1"
)

// forgetServer matches doctor's command, with its argument and the host in that. The slot of a removed node is known only by
// a description of its server.
var forgetServer = regexp.MustCompile(`forget-server '(([\d.]+)[^']*)'`)

// forgetStoppedServers follows doctor's remedy for the slots on an old primary that stays down.
func (s *source) forgetStoppedServers(found []doctor.Fault) error {
	if s.managed != nil { // the nodes must do that
		return nil
	}
	for _, p := range s.servers.all() {
		if p.running || p.ip == s.primary().ip {
			continue
		}
		for _, f := range found {
			advised := forgetServer.FindStringSubmatch(f.Cure)
			if advised == nil || advised[2] != p.ip {
				continue
			}
			return tell(s.w, s.name, pb.AdminServiceClient.ForgetServer, &pb.ForgetServerRequest{Address: advised[1]})
		}
	}
	return nil
}
