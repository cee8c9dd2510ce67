// Package console serves a web page that shows how a cluster is, on loopback, to whoever has the link. The page asks what the command line asks: each
// view is the output of a command in JSON, so that the figures are the same.
package console

import (
	"context"
	"crypto/rand"
	"crypto/subtle"
	"embed"
	"encoding/json"
	"errors"
	"io"
	"io/fs"
	"net"
	"net/http"
	"sync"
	"time"
)

// Ask runs a command of everpage and writes what it prints with -o json. Its error wraps ErrDenied where the user has not the right to know.
type Ask func(ctx context.Context, w io.Writer, args ...string) error

// ErrDenied says that the console's user has no certificate for what a view shows.
var ErrDenied = errors.New("permission denied")

const (
	linkLife     = time.Minute
	greetingTime = 10 * time.Second // for a request's header
	closingTime  = 2 * time.Second  // for answers that are under way at the end
	largestBody  = 4096
	tokenHeader  = "X-Everpage-Token"
)

//go:embed page
var embedded embed.FS

// policy keeps the page to itself: no foreign or inline script, no foreign server, no frame.
const policy = "default-src 'none'; script-src 'self'; style-src 'self'; img-src 'self'; connect-src 'self'; base-uri 'none'; form-action 'none'; frame-ancestors 'none'; " +
	"require-trusted-types-for 'script'"

// Access is how the commands that the page shows reach the cluster.
type Access struct {
	Flags    string // of everpage, each after a space
	Endpoint string // host:port of the SQL endpoint
}

// Serve shows the page on a listener until ctx ends. It calls announce with the link once the page can be opened. Commands that the page tells to type
// use access, so that they reach the same cluster.
func Serve(ctx context.Context, l net.Listener, ask Ask, access Access, announce func(link string) error) error {
	s := newServer(l.Addr().String(), ask)
	s.access = access
	server := &http.Server{Handler: s, ReadHeaderTimeout: greetingTime, BaseContext: func(net.Listener) context.Context { return ctx }}
	if err := announce(s.link()); err != nil {
		return errors.Join(err, l.Close())
	}
	served := make(chan error, 1)
	go func() { served <- server.Serve(l) }()
	select {
	case err := <-served:
		return err
	case <-ctx.Done():
	}
	closing, cancel := context.WithTimeout(context.WithoutCancel(ctx), closingTime)
	defer cancel()
	if err := server.Shutdown(closing); err != nil {
		server.Close() // a browser that reads nothing does not hold up the end
	}
	for range cap(s.cloning) { // interrupted commands still have to remove their clones and files
		s.cloning <- struct{}{}
	}
	if err := <-served; !errors.Is(err, http.ErrServerClosed) {
		return err
	}
	return nil
}

type server struct {
	host   string // HOST:PORT of the page
	ask    Ask
	access Access
	mux    *http.ServeMux
	now    func() time.Time

	cloning chan struct{} // holds an element for each running command that starts clones

	mu      sync.Mutex
	once    string // the link's token; "" once it was used
	expires time.Time
	session string // the cookie's value; "" before the link was used
	token   string // that calls which do more than read have to show
}

func newServer(host string, ask Ask) *server {
	s := &server{host: host, ask: ask, mux: http.NewServeMux(), now: time.Now, cloning: make(chan struct{}, maxCloning)}
	files, err := fs.Sub(embedded, "page")
	if err != nil {
		panic(err) // the directory is embedded above
	}
	s.mux.Handle("GET /", http.FileServerFS(files))
	s.mux.HandleFunc("POST /session", s.begin)
	s.mux.HandleFunc("GET /session", s.inside(func(w http.ResponseWriter, _ *http.Request) { s.tell(w) }))
	for name, v := range views {
		method := "GET"
		if v.effect != reads {
			method = "POST"
		}
		s.mux.HandleFunc(method+" /view/"+name, s.inside(func(w http.ResponseWriter, r *http.Request) { s.show(w, r, v) }))
	}
	return s
}

// link makes a link that opens the page once, within a minute. What is behind the # is never sent by itself, so it stands in no log.
func (s *server) link() string {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.once, s.expires = rand.Text(), s.now().Add(linkLife)
	return "http://" + s.host + "/#token=" + s.once
}

func (s *server) ServeHTTP(w http.ResponseWriter, r *http.Request) {
	h := w.Header()
	h.Set("Content-Security-Policy", policy)
	h.Set("X-Content-Type-Options", "nosniff")
	h.Set("Referrer-Policy", "no-referrer")
	h.Set("Cross-Origin-Resource-Policy", "same-origin")
	h.Set("Cache-Control", "no-store")
	// A foreign page can have its own name lead here, but can't have the browser say that it is this one.
	if r.Host != s.host {
		refuse(w, http.StatusForbidden, "the console is served at "+s.host+", not at "+r.Host)
		return
	}
	origin := r.Header.Get("Origin")
	if origin != "" && origin != "http://"+s.host || origin == "" && r.Method != http.MethodGet && r.Method != http.MethodHead {
		refuse(w, http.StatusForbidden, "the console accepts requests only from its own page")
		return
	}
	s.mux.ServeHTTP(w, r)
}

// cookie has the port in its name: browsers send cookies of one port to all others.
func (s *server) cookie() string {
	_, port, _ := net.SplitHostPort(s.host)
	return "everpage-" + port
}

// begin exchanges the link's token for a cookie.
func (s *server) begin(w http.ResponseWriter, r *http.Request) {
	token, err := io.ReadAll(http.MaxBytesReader(w, r.Body, largestBody))
	if err != nil {
		refuse(w, http.StatusBadRequest, err.Error())
		return
	}
	s.mu.Lock()
	ok := same(string(token), s.once) && s.now().Before(s.expires)
	if ok {
		s.once, s.session, s.token = "", rand.Text(), rand.Text()
	}
	session := s.session
	s.mu.Unlock()
	if !ok {
		refuse(w, http.StatusUnauthorized, "this link has already been used, or is more than a minute old")
		return
	}
	http.SetCookie(w, &http.Cookie{Name: s.cookie(), Value: session, Path: "/", HttpOnly: true, SameSite: http.SameSiteStrictMode})
	s.tell(w)
}

// tell gives the page the token that its calls have to show, and the flags of commands to type.
func (s *server) tell(w http.ResponseWriter) {
	s.mu.Lock()
	defer s.mu.Unlock()
	answer(w, http.StatusOK, map[string]string{"token": s.token, "flags": s.access.Flags, "endpoint": s.access.Endpoint})
}

// inside lets only those in who have the cookie, and who show the token if they do more than read.
func (s *server) inside(next http.HandlerFunc) http.HandlerFunc {
	return func(w http.ResponseWriter, r *http.Request) {
		s.mu.Lock()
		session, token := s.session, s.token
		s.mu.Unlock()
		if c, err := r.Cookie(s.cookie()); err != nil || !same(c.Value, session) {
			refuse(w, http.StatusUnauthorized, "this browser is not signed in; open the link that the console printed")
			return
		}
		if r.Method == http.MethodPost && !same(r.Header.Get(tokenHeader), token) {
			refuse(w, http.StatusForbidden, "the request does not carry the page's token")
			return
		}
		next(w, r)
	}
}

func same(given, want string) bool {
	return want != "" && subtle.ConstantTimeCompare([]byte(given), []byte(want)) == 1
}

func refuse(w http.ResponseWriter, code int, why string) {
	answer(w, code, map[string]string{"error": why})
}

func answer(w http.ResponseWriter, code int, v any) {
	w.Header().Set("Content-Type", "application/json")
	w.WriteHeader(code)
	json.NewEncoder(w).Encode(v) // a browser that has gone needs no answer
}
