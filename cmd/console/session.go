package console

import (
	"crypto/rand"
	"crypto/subtle"
	"io"
	"net/http"
	"slices"
	"time"
)

const (
	linkLife    = time.Minute
	sessionLife = 12 * time.Hour // on a permanent console; the session of a temporary one ends with it
	tokenHeader = "X-Everpage-Token"
)

// unusedLink is a link that no browser has opened yet.
type unusedLink struct {
	token   string
	expires time.Time
}

// session is a browser that has opened a link. The page keeps the token in the storage of its origin, and sends it in a
// header. A cookie would not do, because browsers send it to every port of the host.
type session struct {
	token  string
	origin origin // at which it began; it is valid at no other
	began  time.Time
}

// link makes a link that opens the page once, within a minute. What is behind the # is never sent by itself, so it
// stands in no log.
func (s *server) link() string {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.expire()
	l := unusedLink{token: rand.Text(), expires: s.now().Add(linkLife)}
	s.links = append(s.links, l)
	return s.site.origins[0].String() + "/#token=" + l.token
}

// expire forgets old links and sessions. The caller holds mu.
func (s *server) expire() {
	now := s.now()
	s.links = slices.DeleteFunc(s.links, func(l unusedLink) bool { return !now.Before(l.expires) })
	if s.site.permanent() {
		s.sessions = slices.DeleteFunc(s.sessions, func(x session) bool { return now.Sub(x.began) >= sessionLife })
	}
}

// redeem uses up a link, and starts a session.
func (s *server) redeem(token string, page origin) (session, bool) {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.expire()
	i := slices.IndexFunc(s.links, func(l unusedLink) bool { return same(token, l.token) })
	if i < 0 {
		return session{}, false
	}
	s.links = slices.Delete(s.links, i, i+1)
	started := session{token: rand.Text(), origin: page, began: s.now()}
	s.sessions = append(s.sessions, started)
	return started, true
}

func (s *server) sessionOf(r *http.Request) (session, bool) {
	page, _ := s.site.originOf(r.Host) // ServeHTTP has checked it
	s.mu.Lock()
	defer s.mu.Unlock()
	s.expire()
	i := slices.IndexFunc(s.sessions, func(x session) bool { return same(r.Header.Get(tokenHeader), x.token) && x.origin == page })
	if i < 0 {
		return session{}, false
	}
	return s.sessions[i], true
}

// begin exchanges the link's token for that of a session.
func (s *server) begin(w http.ResponseWriter, r *http.Request) {
	token, err := io.ReadAll(http.MaxBytesReader(w, r.Body, largestBody))
	if err != nil {
		refuse(w, http.StatusBadRequest, err.Error())
		return
	}
	page, _ := s.site.originOf(r.Host) // ServeHTTP has checked it
	started, ok := s.redeem(string(token), page)
	if !ok {
		s.askForLink(w, "this link has already been used, or is more than a minute old")
		return
	}
	s.tell(w, r, started)
}

// tell gives the page the token that its calls have to show, and the flags of commands to type.
func (s *server) tell(w http.ResponseWriter, _ *http.Request, x session) {
	answer(w, http.StatusOK, map[string]string{"token": x.token, "flags": s.access.Flags, "endpoint": s.access.Endpoint, "login": s.site.LinkCommand()})
}

// inside passes on only the requests that carry the token of a session.
func (s *server) inside(next func(http.ResponseWriter, *http.Request, session)) http.HandlerFunc {
	return func(w http.ResponseWriter, r *http.Request) {
		x, ok := s.sessionOf(r)
		if !ok {
			s.askForLink(w, "this browser is not signed in")
			return
		}
		next(w, r, x)
	}
}

func (s *server) askForLink(w http.ResponseWriter, why string) {
	answer(w, http.StatusUnauthorized, map[string]string{"error": why, "login": s.site.LinkCommand()})
}

func same(given, want string) bool {
	return subtle.ConstantTimeCompare([]byte(given), []byte(want)) == 1
}
