package target

import (
	"context"
	"errors"
	"fmt"
	"regexp"
	"strings"

	"everpage/cmd/internal/values"
	"everpage/pageapi"
)

// Help describes the targets that are written as one text.
const Help = `A target is a time such as '2026-03-01 12:00' or '10 minutes ago', an LSN, the name of a restore
point or kept point, xid-4711 or before-xid-4711.`

var (
	lsnText = regexp.MustCompile(`^[0-9A-Fa-f]{1,8}/[0-9A-Fa-f]{1,8}$`)
	// xidText is the form of a transaction that no restore point can shadow; xidWords are all forms.
	xidText  = regexp.MustCompile(`^(before-)?xid-[0-9]+$`)
	xidWords = regexp.MustCompile(`(?i)^(?:(before)[-_ ]+|after[-_ ]+)?(?:(?:xid|transaction)[-_ ]*)?([0-9]+)$`)
	// timeLike is a text that was meant as a time, even if it is not a valid one.
	timeLike = regexp.MustCompile(`(?i)^[-+@0-9]|\d:\d\d|[ _]ago$|^(yesterday|today|tomorrow)$`)
)

// IsReserved reports whether a name also means a time, a transaction or the latest state.
func IsReserved(name string) bool {
	_, err := values.ParseTime(name)
	return err == nil || timeLike.MatchString(name) || xidWords.MatchString(name) || strings.EqualFold(name, "latest")
}

// lookUpText resolves s.Text. Apart from LSNs and xid-N, a restore point with the text as its name wins.
func (r *Resolver) lookUpText(ctx context.Context, s Spec) (Point, error) {
	text := strings.TrimSpace(*s.Text)
	try := func(as Spec) (Point, error) {
		as.Branch, as.Anywhere, as.Before = s.Branch, s.Anywhere, as.Before || s.Before
		return r.lookUp(ctx, as)
	}
	xid := xidWords.FindStringSubmatch(text)
	tryXID := func() (Point, error) {
		return try(Spec{XID: xid[2], Before: xid[1] != ""})
	}
	switch {
	case text == "":
		return Point{}, invalid("the target is empty. %s", strings.ReplaceAll(Help, "\n", " "))
	case lsnText.MatchString(text):
		return try(Spec{LSN: text})
	case xidText.MatchString(text):
		return tryXID()
	}

	_, timeErr := values.ParseTime(text)
	p, err := try(Spec{Name: text})
	if err == nil && (timeErr == nil || xid != nil) {
		p.Note = JoinNotes(fmt.Sprintf("%q is interpreted as the name of a restore point", text), p.Note)
	}
	if !noSuchRestorePoint(err) {
		return p, err
	}
	if xid != nil {
		p, err := tryXID()
		if err == nil && xid[1] == "" && !s.Before {
			p.Note = JoinNotes(fmt.Sprintf("this is immediately after transaction %[1]s; use 'before transaction %[1]s' to exclude it", xid[2]), p.Note)
		}
		if timeErr != nil || pageapi.CodeOf(err) != pageapi.NotFound { // ten digits can also be what date +%s prints
			return p, err
		}
	}
	switch {
	case strings.EqualFold(text, "latest"):
		return try(Spec{})
	case timeErr == nil || timeLike.MatchString(text):
		return try(Spec{Time: text})
	}
	return p, err
}

// noSuchRestorePoint tells an unknown name from one that is on several lineages.
func noSuchRestorePoint(err error) bool {
	_, ambiguous := errors.AsType[pageapi.AmbiguousTargetError](err)
	return pageapi.CodeOf(err) == pageapi.NotFound && !ambiguous
}
