package e2e

import (
	"regexp"
	"strings"
)

// followOffers runs the commands that a refusal prints, and returns the flags at their ends.
func (s undoScene) followOffers(code int, xid string, more ...string) string {
	s.Helper()
	r := s.node.Run(s.Context(), s.args(xid, more...)...)
	s.Log(r.Stdout, r.Stderr)
	if r.Code != code {
		s.Fatalf("exit code %d, want %d", r.Code, code)
	}
	var flags []string
	for _, match := range regexp.MustCompile(`\n  everpage (undo .*?(--(?:merge|skip|settings).*))`).FindAllStringSubmatch(r.Stdout+r.Stderr, -1) {
		s.node.Must(s, strings.Fields(match[1])...)
		flags = append(flags, match[2])
	}
	return strings.Join(flags, "; ")
}

func (s undoScene) testOffers() {
	s.commit("create table t (id int primary key, v text, w text); insert into t select generate_series(1, 3)")
	first := s.commit("update t set v = 'bad' where id = 1")
	second := s.commit("update t set v = 'bad' where id > 1")
	s.commit("update t set w = 'good' where id = 1; update t set v = 'good' where id = 2")
	both := first + "," + second
	refused(s.T, s.node, 2, []string{"specify either"}, "undo", both, "--skip-transactions", "--skip-conflicts")
	if got := s.followOffers(7, both, "--skip-transactions"); got != "--merge --skip-transactions; --merge --skip-conflicts" {
		s.Errorf("the refusal offers %s", got)
	}
	noError(s.T, s.psql(s.script(both, "--merge", "--skip-transactions")))
	s.wantRows("t", "(1,,good) (2,good,) (3,bad,)")
}
