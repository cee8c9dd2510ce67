// Package backups uploads and verifies the backups of a cluster's sources.
package backups

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"slices"

	"everpage/cluster/fsm"
	"everpage/cmd/everpage/internal/sourcelist"
	"everpage/pageapi"
	pb "everpage/pageapi/pagepb/everpage/v1"
)

// Outcome is what an operation returned for one source, including its branches.
type Outcome[T any] struct {
	Name   string `json:"name"`
	Error  string `json:"error,omitempty"`
	Result *T     `json:"result,omitempty"`
}

// Outcomes are the outcomes of all sources that an operation covered.
type Outcomes[T any] []Outcome[T]

// Covered returns the selected source or, if selected is empty, all sources that have a history or are to get one.
// If it finds none, it returns the source that other commands would use, so that the node explains why.
func Covered(list *pb.ListSourcesResponse, selected string) (covered []*pb.SourceStatus) {
	for _, s := range list.GetSources() {
		empty := fsm.Phase(s.Phase) == fsm.Detached && s.Major == 0
		if s.Name == selected || selected == "" && sourcelist.Live(s) && !empty {
			covered = append(covered, s)
		}
	}
	if len(covered) == 0 {
		return []*pb.SourceStatus{{Name: cmp.Or(selected, list.GetImplied(), pageapi.DefaultSource)}}
	}
	return covered
}

// Each runs an operation on each source, whether or not the others fail, and joins the errors.
func Each[T any](ctx context.Context, sources []*pb.SourceStatus, run func(*pb.SourceStatus) (*T, error)) (Outcomes[T], error) {
	var all Outcomes[T]
	var errs []error
	for _, s := range sources {
		if err := ctx.Err(); err != nil {
			return nil, err
		}
		result, err := run(s)
		o := Outcome[T]{Name: s.Name, Result: result}
		if err != nil {
			o.Error = err.Error()
			if len(sources) > 1 {
				err = fmt.Errorf("source %q: %w", s.Name, err)
			}
		}
		all, errs = append(all, o), append(errs, err)
	}
	return all, errors.Join(errs...)
}

// Of returns the result of a source, or nil.
func (all Outcomes[T]) Of(name string) *T {
	if i := slices.IndexFunc(all, func(o Outcome[T]) bool { return o.Name == name }); i >= 0 {
		return all[i].Result
	}
	return nil
}

// HasResult reports whether there is anything to show besides errors.
func (all Outcomes[T]) HasResult() bool {
	return slices.ContainsFunc(all, func(o Outcome[T]) bool { return o.Result != nil })
}

// Write writes the results as text, each under its source's name if there are several.
func (all Outcomes[T]) Write(w io.Writer, write func(*T, io.Writer) error) error {
	for i, o := range all {
		if i > 0 {
			fmt.Fprintln(w)
		}
		if len(all) > 1 {
			fmt.Fprintf(w, "source %s\n", o.Name)
		}
		if o.Result == nil {
			fmt.Fprintln(w, "failed")
		} else if err := write(o.Result, w); err != nil {
			return err
		}
	}
	return nil
}
