package main

import (
	"context"
	"fmt"
	"regexp"
	"strings"
	"time"

	"everpage/cmd/values"
	"everpage/pageapi"
)

// A moment is a target written as one text, as everpage sql, bisect, lsn and the console take it.

const momentHelp = `A target is a time such as '2026-03-01 12:00' or '10 minutes ago', an LSN, the name of a restore
point or kept point, xid-4711 or before-xid-4711.`

// targetHint is momentHelp on one line, for error messages.
var targetHint = oneLine(momentHelp)

var (
	lsnText = regexp.MustCompile(`^[0-9A-Fa-f]{1,8}/[0-9A-Fa-f]{1,8}$`)
	// xidText is the form of a transaction that no restore point can shadow; xidWords are all forms.
	xidText  = regexp.MustCompile(`^(before-)?xid-[0-9]+$`)
	xidWords = regexp.MustCompile(`(?i)^(?:(before)[-_ ]+|after[-_ ]+)?(?:(?:xid|transaction)[-_ ]*)?([0-9]+)$`)
	// timeLike is a text that was meant as a time, even if it is not a valid one.
	timeLike = regexp.MustCompile(`(?i)^[-+@0-9]|\d:\d\d|[ _]ago$|^(yesterday|today|tomorrow)$`)
)

// targetOf takes a moment. zone is that of times without one; nil: the caller's. What the text means depends on the
// restore points that exist, so it is only read when the target is resolved.
func targetOf(text string, zone *time.Location) targetFlags {
	at := targetFlags{moment: &text, anywhere: true}
	if zone != nil {
		at.zones.caller = func() (*time.Location, error) { return zone, nil }
	}
	return at
}

// setMoment takes the target from a command's optional last argument.
func (t *targetFlags) setMoment(args []string) error {
	if len(args) == 0 {
		return nil
	}
	if t.lsn+t.time+t.xid+t.name != "" {
		return usageError{fmt.Errorf("unexpected second target %q: specify only one, and put a time that contains spaces in quotes", args[0])}
	}
	t.moment = &args[0]
	return nil
}

// findMoment resolves a moment. Apart from LSNs and xid-N, a restore point with the text as its name wins.
func (t *targetFlags) findMoment(ctx context.Context, c *pageapi.Client) (pageapi.Position, *pageapi.Resolution, error) {
	text := strings.TrimSpace(*t.moment)
	try := func(flags targetFlags) (pageapi.Position, *pageapi.Resolution, error) {
		flags.branch, flags.anywhere, flags.zones, flags.before = t.branch, t.anywhere, t.zones, flags.before || t.before
		pos, r, err := flags.find(ctx, c)
		t.reading = flags.reading
		return pos, r, err
	}
	xid := xidWords.FindStringSubmatch(text)
	tryXID := func() (pageapi.Position, *pageapi.Resolution, error) {
		return try(targetFlags{xid: xid[2], before: xid[1] != ""})
	}
	switch {
	case text == "":
		return pageapi.Position{}, nil, usageError{fmt.Errorf("the target is empty. %s", targetHint)}
	case lsnText.MatchString(text):
		return try(targetFlags{lsn: text})
	case xidText.MatchString(text):
		return tryXID()
	}

	_, timeErr := values.ParseTime(text)
	pos, r, err := try(targetFlags{name: text})
	if err == nil && (timeErr == nil || xid != nil) {
		r.Note = joinNotes(fmt.Sprintf("%q is interpreted as the name of a restore point", text), r.Note)
	}
	if !noSuchRestorePoint(err) {
		return pos, r, err
	}
	if xid != nil {
		pos, r, err := tryXID()
		if err == nil && xid[1] == "" && !t.before {
			r.Note = joinNotes(fmt.Sprintf("this is immediately after transaction %[1]s; use 'before transaction %[1]s' to exclude it", xid[2]), r.Note)
		}
		if timeErr != nil || pageapi.CodeOf(err) != pageapi.NotFound { // ten digits can also be what date +%s prints
			return pos, r, err
		}
	}
	switch {
	case strings.EqualFold(text, "latest"):
		return try(targetFlags{})
	case timeErr == nil || timeLike.MatchString(text):
		return try(targetFlags{time: text})
	}
	return pos, r, err
}

// noSuchRestorePoint tells an unknown name from the other errors with its code, such as a name on several branches.
func noSuchRestorePoint(err error) bool {
	return pageapi.CodeOf(err) == pageapi.NotFound && strings.Contains(err.Error(), "no restore point is named")
}
