package branchserver

import "everpage/cmd/compute/clone"

// DamageWarning returns a warning if the branch was known to have damaged pages when it woke, and is otherwise empty.
func (s *Session) DamageWarning() string {
	if len(s.server.writer.Damaged) == 0 {
		return ""
	}
	return clone.DamageNote
}
