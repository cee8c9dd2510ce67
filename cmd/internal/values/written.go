package values

import (
	"errors"
	"fmt"
	"regexp"
	"strings"
	"time"
	"unicode"
	"unicode/utf8"
)

type timeKind int

const (
	calendarTime timeKind = iota // a date, a time of day, or both
	relativeTime                 // a span before now
	epochTime                    // seconds since 1970
)

// WrittenTime is a time as somebody wrote it, before the zone and the current date are applied.
type WrittenTime struct {
	kind    timeKind
	ago     span      // of a relativeTime
	instant time.Time // of an epochTime

	// The fields of a calendarTime. Each is zero unless it was written.
	year, day int
	month     time.Month
	dayWord   string
	weekday   *time.Weekday
	clock     time.Duration // since midnight
	hasClock  bool
	meridiem  string // am or pm
	offset    *int   // seconds east of UTC
	zone      string // a name or an abbreviation
}

// IsNow reports whether the text was "now".
func (w *WrittenTime) IsNow() bool { return w.kind == relativeTime && w.ago == span{} }

const timeForms = "use a form such as '2026-03-01 12:00:00+00', 'yesterday 14:00' or '10 minutes ago'"

var (
	dayWords  = map[string]int{"yesterday": -1, "today": 0, "tomorrow": 1}
	epochText = regexp.MustCompile(`^(?:@(\d{1,11})|(\d{10}))(?:\.(\d+))?$`)
)

// ParseTime reads a time as PostgreSQL's log, psql in any DateStyle and date(1) print it, or as people say it: now,
// 18:35, 'yesterday 14:00', 'an hour ago', 1h. Case does not matter, and blanks may be written as underscores.
// A day without a time is its start, as in PostgreSQL.
func ParseTime(text string) (*WrittenTime, error) {
	text = tidy(text)
	if len(text) > 1 && (text[0] == '\'' || text[0] == '"') && text[len(text)-1] == text[0] {
		text = tidy(text[1 : len(text)-1])
	}
	if text == "" {
		return nil, errors.New("it is empty: " + timeForms)
	}
	if strings.EqualFold(text, "now") || strings.EqualFold(text, "now()") {
		return &WrittenTime{kind: relativeTime}, nil
	}
	if m := epochText.FindStringSubmatch(text); m != nil {
		return &WrittenTime{kind: epochTime, instant: time.Unix(int64(number(m[1]+m[2])), int64(fraction(m[3]))).UTC()}, nil
	}
	if w, err := parseRelative(tidy(strings.ReplaceAll(text, "_", " "))); !errors.Is(err, errNoSpan) {
		return w, err
	}
	w := &WrittenTime{}
	for rest := text; rest != ""; {
		n, err := w.readField(rest)
		if err != nil {
			return nil, err
		}
		rest = strings.TrimLeft(rest[n:], " ,_")
	}
	if err := w.finish(); err != nil {
		return nil, err
	}
	return w, nil
}

// parseRelative reads '2h ago', -2h and 2h, which all mean the same.
func parseRelative(text string) (*WrittenTime, error) {
	const ago = " ago"
	if cut := len(text) - len(ago); cut > 0 && strings.EqualFold(text[cut:], ago) {
		text = text[:cut]
	} else {
		text = strings.TrimPrefix(text, "-")
	}
	s, err := parseSpan(text)
	if err != nil {
		return nil, err
	}
	return &WrittenTime{kind: relativeTime, ago: s}, nil
}

// fraction reads the digits after a decimal point as part of a second.
func fraction(digits string) time.Duration {
	return time.Duration(number((digits + "000000000")[:9]))
}

// errMisplaced is the error of a field that is repeated or means nothing where it stands.
var errMisplaced = errors.New("misplaced field")

// timeFields are the parts of a calendar time, which may come in any order. The first pattern that matches counts.
var timeFields = []struct {
	pattern *regexp.Regexp
	read    func(w *WrittenTime, m []string) error
}{
	{regexp.MustCompile(`^(\d{4})[-/.](\d\d?)[-/.](\d\d?)[Tt](\d\d?)(?::(\d\d)(?::(\d\d)(?:[.,](\d+))?)?)?`), (*WrittenTime).readISO},
	{regexp.MustCompile(`^(\d{4})(\d\d)(\d\d)[Tt](\d\d)(\d\d)(?:(\d\d)(?:[.,](\d+))?)?`), (*WrittenTime).readISO},
	{regexp.MustCompile(`^(\d{4})[-/.](\d\d?)[-/.](\d+)`), func(w *WrittenTime, m []string) error { return w.setDate(m[1], m[2], m[3]) }},
	{regexp.MustCompile(`^(\d\d?)([-/.])(\d\d?)[-/.](\d+)`), (*WrittenTime).readYearLast},
	{regexp.MustCompile(`^(\d\d?):(\d\d)(?::(\d\d)(?:[.,](\d+))?)?`), func(w *WrittenTime, m []string) error { return w.setClock(m[1:]) }},
	{regexp.MustCompile(`(?i)^(\d\d?)[ _]?([ap]m)`), (*WrittenTime).readHour},
	{regexp.MustCompile(`^([+-])(\d\d?)(?::(\d\d)(?::(\d\d))?|(\d\d)?)`), (*WrittenTime).readOffset},
	{regexp.MustCompile(`(?i)^(\d+)(?:st|nd|rd|th|\.)?`), (*WrittenTime).readNumber},
	{regexp.MustCompile(`(?i)^(?:UTC|GMT)[+-][\d:]+`), (*WrittenTime).readSignedUTC},
	{regexp.MustCompile(`^[A-Za-z]+(?:/[A-Za-z0-9_+-]+)+|^[A-Z]{3}\d[A-Z]{3}`), func(w *WrittenTime, m []string) error { return w.setZone(m[0]) }},
	{regexp.MustCompile(`^[A-Za-z]+`), (*WrittenTime).readWord},
}

// readField reads the field at the start of a text, and returns its length.
func (w *WrittenTime) readField(text string) (int, error) {
	for _, f := range timeFields {
		m := f.pattern.FindStringSubmatch(text)
		if m == nil {
			continue
		}
		n := len(m[0])
		if n < len(text) && isDigit(text[n-1]) && isDigit(text[n]) { // a pattern must not split a number
			break
		}
		if err := f.read(w, m); !errors.Is(err, errMisplaced) {
			return n, err
		}
		break
	}
	if first, _ := utf8.DecodeRuneInString(text); unicode.IsLetter(first) {
		return 0, fmt.Errorf("unexpected %q: %s; names of months and days must be in English", text, timeForms)
	}
	return 0, fmt.Errorf("unexpected %q: %s", text, timeForms)
}

func isDigit(c byte) bool { return '0' <= c && c <= '9' }

func (w *WrittenTime) readISO(m []string) error {
	if err := w.setDate(m[1], m[2], m[3]); err != nil {
		return err
	}
	return w.setClock(m[4:])
}

// readYearLast reads the dates of the DateStyles SQL, Postgres and German. Only German, with its dots, has a fixed order.
func (w *WrittenTime) readYearLast(m []string) error {
	first, second := number(m[1]), number(m[3])
	switch {
	case len(m[4]) != 4:
		return fmt.Errorf("date %q is ambiguous without a four-digit year: write it as YYYY-MM-DD", m[0])
	case m[2] == "." || first > 12:
		return w.setDate(m[4], m[3], m[1])
	case second > 12 || first == second || first == 0 || second == 0:
		return w.setDate(m[4], m[1], m[3])
	}
	return fmt.Errorf("date %q is ambiguous: write %[2]s-%02[3]d-%02[4]d or %[2]s-%02[4]d-%02[3]d", m[0], m[4], first, second)
}

func (w *WrittenTime) setDate(y, m, d string) error {
	if w.year != 0 || w.month != 0 || w.day != 0 {
		return errMisplaced
	}
	w.year, w.month, w.day = number(y), time.Month(number(m)), number(d)
	if w.year == 0 || w.month < time.January || w.month > time.December || w.day < 1 || w.day > 31 {
		return fmt.Errorf("date out of range: year %s, month %s, day %s", y, m, d)
	}
	return nil
}

// setClock takes hours, minutes, seconds and their fraction.
func (w *WrittenTime) setClock(parts []string) error {
	if w.hasClock {
		return errMisplaced
	}
	h, m, s := number(parts[0]), number(parts[1]), number(parts[2])
	if h > 23 || m > 59 || s > 59 {
		return fmt.Errorf("%02d:%02d:%02d is not a time of day", h, m, s)
	}
	w.clock, w.hasClock = time.Duration(h*3600+m*60+s)*time.Second+fraction(parts[3]), true
	return nil
}

// readHour reads 6pm.
func (w *WrittenTime) readHour(m []string) error {
	w.meridiem = strings.ToLower(m[2])
	return w.setClock([]string{m[1], "", "", ""})
}

func (w *WrittenTime) readOffset(m []string) error {
	if !w.hasClock || w.offset != nil || w.zone != "" || len(m[2]) == 1 && m[5] != "" {
		return errMisplaced
	}
	hours, minutes, seconds := number(m[2]), number(m[3]+m[5]), number(m[4])
	if hours > 15 || minutes > 59 || seconds > 59 { // PostgreSQL's limits
		return fmt.Errorf("time zone offset %s is out of range", m[0])
	}
	offset := hours*3600 + minutes*60 + seconds
	if m[1] == "-" {
		offset = -offset
	}
	w.offset = &offset
	return nil
}

func (w *WrittenTime) readSignedUTC(m []string) error {
	if strings.Trim(m[0][4:], "0:") == "" {
		return w.setZone("UTC")
	}
	return fmt.Errorf("time zone %q is ambiguous, because PostgreSQL counts it to the west and most people to the east: write only the offset, with + for east", m[0])
}

// readNumber reads the day or the year of a date that has the name of its month.
func (w *WrittenTime) readNumber(m []string) error {
	switch n := number(m[1]); {
	case len(m[0]) == 4 && len(m[1]) == 4 && n > 0 && w.year == 0:
		w.year = n
	case len(m[1]) <= 2 && n >= 1 && n <= 31 && w.day == 0:
		w.day = n
	default:
		return errMisplaced
	}
	return nil
}

func (w *WrittenTime) readWord(m []string) error {
	word := strings.ToLower(m[0])
	names := func(name string) bool { return len(word) >= 3 && strings.HasPrefix(strings.ToLower(name), word) }
	for month := time.January; month <= time.December; month++ {
		if names(month.String()) && w.month == 0 {
			w.month = month
			return nil
		}
	}
	for weekday := time.Sunday; weekday <= time.Saturday; weekday++ {
		if names(weekday.String()) && w.weekday == nil {
			w.weekday = &weekday
			return nil
		}
	}
	switch _, isDay := dayWords[word]; {
	case isDay && w.dayWord == "":
		w.dayWord = word
	case (word == "am" || word == "pm") && w.hasClock && w.meridiem == "":
		w.meridiem = word
	case word == "at" && !w.hasClock:
	case !isDay && (w.hasClock || w.year != 0):
		return w.setZone(m[0])
	default:
		return errMisplaced
	}
	return nil
}

func (w *WrittenTime) setZone(name string) error {
	if w.zone != "" {
		return errMisplaced
	}
	w.zone = name
	return nil
}

// finish checks that the fields make up a time, and applies AM or PM.
func (w *WrittenTime) finish() error {
	switch dated := w.year != 0 || w.month != 0 || w.day != 0 || w.weekday != nil; {
	case dated && w.dayWord != "":
		return fmt.Errorf("it has both %q and a date: %s", w.dayWord, timeForms)
	case dated && (w.month == 0 || w.day == 0):
		return errors.New("the date is incomplete: " + timeForms)
	case !dated && !w.hasClock && w.dayWord == "":
		return errors.New("the time of day is missing: " + timeForms)
	case w.meridiem == "":
		return nil
	case w.clock < time.Hour || w.clock >= 13*time.Hour:
		return fmt.Errorf("with %s the hour must be from 1 to 12", strings.ToUpper(w.meridiem))
	}
	w.clock %= 12 * time.Hour
	if w.meridiem == "pm" {
		w.clock += 12 * time.Hour
	}
	return nil
}
