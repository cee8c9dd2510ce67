// Package console serves a web page that shows how a cluster is, to whoever has a link. The page asks what the command
// line asks: each view is the output of a command in JSON, so that the figures are the same.
package console

import (
	"context"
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

// ErrOutOfWindow says that a view has asked for more history than there is.
var ErrOutOfWindow = errors.New("outside the history")

const (
	greetingTime = 10 * time.Second // for a request to arrive
	idleTime     = time.Minute      // between the requests of a connection
	closingTime  = 2 * time.Second  // for answers that are under way at the end
	largestBody  = 4096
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

// Serve shows the page until ctx ends, and closes the site. Unless announce is nil, it is called with a link once the
// page can be opened. Commands that the page tells to type use access, so that they reach the same cluster.
func Serve(ctx context.Context, site Site, ask Ask, access Access, announce func(link string) error) error {
	var background sync.WaitGroup
	defer background.Wait()
	defer site.Close()
	ctx, stop := context.WithCancel(ctx)
	defer stop()
	if !site.permanent() {
		site.origins = []origin{{scheme: "http", host: site.Listener.Addr().String()}}
	}
	s := newServer(site, ask)
	s.access = access
	server := &http.Server{Handler: s, ReadTimeout: greetingTime, IdleTimeout: idleTime, BaseContext: func(net.Listener) context.Context { return ctx }}
	if announce != nil {
		if err := announce(s.link()); err != nil {
			return err
		}
	}
	for _, l := range site.linkSockets {
		background.Go(func() { s.giveLinks(l) })
	}
	background.Go(func() { s.monitor.run(ctx) })
	served := make(chan error, 1)
	go func() { served <- server.Serve(site.Listener) }()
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
	site   Site
	ask    Ask
	access Access
	mux    *http.ServeMux
	now    func() time.Time

	monitor *monitor
	cloning chan struct{} // holds an element for each running command that starts clones

	mu       sync.Mutex
	links    []unusedLink
	sessions []session
}

func newServer(site Site, ask Ask) *server {
	s := &server{site: site, ask: ask, mux: http.NewServeMux(), now: time.Now, monitor: newMonitor(ask), cloning: make(chan struct{}, maxCloning)}
	files, err := fs.Sub(embedded, "page")
	if err != nil {
		panic(err) // the directory is embedded above
	}
	s.mux.Handle("GET /", http.FileServerFS(files))
	s.mux.HandleFunc("POST /session", s.begin)
	s.mux.HandleFunc("GET /session", s.inside(s.tell))
	s.mux.HandleFunc("GET /view/live", s.inside(func(w http.ResponseWriter, r *http.Request, _ session) { s.showLive(w, r) }))
	for name, v := range views {
		method := "GET"
		if v.effect != reads {
			method = "POST"
		}
		s.mux.HandleFunc(method+" /view/"+name, s.inside(func(w http.ResponseWriter, r *http.Request, _ session) { s.show(w, r, v) }))
	}
	return s
}

func (s *server) ServeHTTP(w http.ResponseWriter, r *http.Request) {
	h := w.Header()
	h.Set("Content-Security-Policy", policy)
	h.Set("X-Content-Type-Options", "nosniff")
	h.Set("Referrer-Policy", "no-referrer")
	h.Set("Cross-Origin-Resource-Policy", "same-origin")
	h.Set("Cache-Control", "no-store")
	// A foreign page can have its own name lead here, but can't have the browser say that it is this one.
	page, ok := s.site.originOf(r.Host)
	if !ok {
		why := "the console is served at " + s.site.origins[0].host + ", not at " + r.Host
		if s.site.permanent() {
			why += "; --console-host adds other addresses"
		}
		refuse(w, http.StatusForbidden, why)
		return
	}
	sender := r.Header.Get("Origin")
	plainRead := sender == "" && (r.Method == http.MethodGet || r.Method == http.MethodHead)
	if !plainRead && sender != page.String() {
		refuse(w, http.StatusForbidden, "the console accepts requests only from its own page")
		return
	}
	s.mux.ServeHTTP(w, r)
}

func refuse(w http.ResponseWriter, code int, why string) {
	answer(w, code, map[string]string{"error": why})
}

func answer(w http.ResponseWriter, code int, v any) {
	w.Header().Set("Content-Type", "application/json")
	w.WriteHeader(code)
	json.NewEncoder(w).Encode(v) // a browser that has gone needs no answer
}
