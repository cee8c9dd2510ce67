package console

import (
	"bytes"
	"cmp"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"mime/multipart"
	"net/http"
	"os"
	"path/filepath"
	"slices"
	"strconv"
)

const (
	maxCloning = 2         // commands that start clones and run at once; further requests wait
	maxAnswer  = 128 << 20 // bytes that a command may print

	// incompleteHeader marks the answer of a command that printed what it had, and then failed.
	incompleteHeader = "X-Everpage-Incomplete"
)

var errTooLarge = fmt.Errorf("the result is larger than %d MB, which is too large for the console; run the command in a terminal", maxAnswer>>20)

// printed collects the output of a command, up to maxAnswer.
type printed struct{ buf bytes.Buffer }

func (p *printed) Write(b []byte) (int, error) {
	if p.buf.Len()+len(b) > maxAnswer {
		return 0, errTooLarge
	}
	return p.buf.Write(b)
}

// show answers with what the view's command prints. The command is interrupted if the browser leaves.
func (s *server) show(w http.ResponseWriter, r *http.Request, v view) {
	args, err := v.args(r.URL.Query())
	if err != nil {
		refuse(w, http.StatusBadRequest, err.Error())
		return
	}
	if v.effect == startsClones {
		select {
		case s.cloning <- struct{}{}:
			defer func() { <-s.cloning }()
		case <-r.Context().Done():
			refuse(w, http.StatusServiceUnavailable, "interrupted")
			return
		}
	}
	var script string
	if v.output == writesScript {
		dir, err := os.MkdirTemp("", "everpage-console-")
		if err != nil {
			refuse(w, http.StatusInternalServerError, "could not create a directory for the script: "+err.Error())
			return
		}
		defer os.RemoveAll(dir)
		script = filepath.Join(dir, "script.sql")
		args = slices.Insert(args, len(v.command), "--file="+script)
	}

	var out printed
	err = s.ask(r.Context(), &out, args...)
	switch {
	case err == nil:
	case v.output != printsBytes && json.Valid(out.buf.Bytes()): // such as the findings of doctor, or conflicts
		w.Header().Set(incompleteHeader, "true")
	default:
		showFailure(w, err)
		return
	}
	switch v.output {
	case printsJSON:
		w.Header().Set("Content-Type", "application/json")
		w.Write(out.buf.Bytes())
	case printsBytes:
		w.Header().Set("Content-Type", "application/octet-stream")
		w.Write(out.buf.Bytes())
	case writesScript:
		if err != nil {
			script = "" // whatever a failed command left is not offered
		}
		if sendScript(w, out.buf.String(), script) != nil {
			panic(http.ErrAbortHandler) // the browser must not take a part for the whole
		}
	}
}

// failure is the answer for a command that has failed.
type failure struct {
	Error       string `json:"error"`
	Denied      bool   `json:"denied,omitempty"`
	OutOfWindow bool   `json:"out_of_window,omitempty"`
}

// showFailure answers with the error of a command.
func showFailure(w http.ResponseWriter, err error) {
	f := failure{Error: err.Error(), Denied: errors.Is(err, ErrDenied), OutOfWindow: errors.Is(err, ErrOutOfWindow)}
	code := http.StatusBadGateway
	if f.Denied {
		code = http.StatusForbidden
	}
	answer(w, code, f)
}

// showLive answers with a recent status of a source, and the samples that are newer than the field "after".
func (s *server) showLive(w http.ResponseWriter, r *http.Request) {
	fields := r.URL.Query()
	after, err := strconv.ParseInt(cmp.Or(fields.Get("after"), "0"), 10, 64)
	if err != nil {
		refuse(w, http.StatusBadRequest, "after: "+err.Error())
		return
	}
	live, err := s.monitor.watch(r.Context(), fields.Get("source"), after)
	if err != nil {
		showFailure(w, err)
		return
	}
	answer(w, http.StatusOK, live)
}

// sendScript answers with a form that has the field "report" and, unless path is empty, the file "script".
func sendScript(w http.ResponseWriter, report, path string) error {
	form := multipart.NewWriter(w)
	w.Header().Set("Content-Type", form.FormDataContentType())
	if err := form.WriteField("report", report); err != nil {
		return err
	}
	if path == "" {
		return form.Close()
	}
	f, err := os.Open(path)
	if err != nil {
		return err
	}
	defer f.Close()
	part, err := form.CreateFormFile("script", filepath.Base(path))
	if err != nil {
		return err
	}
	if _, err := io.Copy(part, f); err != nil {
		return err
	}
	return form.Close()
}
