package pg

import (
	"fmt"
	"reflect"
	"strings"
	"unicode/utf8"
)

// Text converts bytes from a server to valid UTF-8, which JSON and protobuf require. File names, database names and
// messages may be in any encoding. Valid UTF-8 is preserved. Other bytes are escaped as \xNN, and backslashes are then
// doubled, as in bash's $'…' and PostgreSQL's E'…'. The mapping is injective: a result that contains \x is always in
// escaped form.
func Text(s string) string {
	if utf8.ValidString(s) && !strings.Contains(s, `\x`) {
		return s
	}
	var b strings.Builder
	for len(s) > 0 {
		r, n := utf8.DecodeRuneInString(s)
		switch {
		case r == utf8.RuneError && n == 1:
			fmt.Fprintf(&b, `\x%02x`, s[0])
		case r == '\\':
			b.WriteString(`\\`)
		default:
			b.WriteString(s[:n])
		}
		s = s[n:]
	}
	return b.String()
}

// ValidText applies Text to every string in v that is not valid UTF-8, so that it can be displayed, and encoders
// neither reject nor silently alter it. It visits only exported fields, and modifies referenced values in place.
func ValidText(v any) any {
	if v == nil {
		return nil
	}
	p := reflect.New(reflect.TypeOf(v)).Elem()
	p.Set(reflect.ValueOf(v))
	validText(p)
	return p.Interface()
}

func validText(v reflect.Value) {
	switch v.Kind() {
	case reflect.String:
		if s := v.String(); v.CanSet() && !utf8.ValidString(s) {
			v.SetString(Text(s))
		}
	case reflect.Pointer:
		if !v.IsNil() {
			validText(v.Elem())
		}
	case reflect.Interface:
		if !v.IsNil() && v.CanSet() {
			v.Set(reflect.ValueOf(ValidText(v.Interface())))
		}
	case reflect.Struct:
		for i := range v.NumField() {
			if f := v.Type().Field(i); f.IsExported() || f.Anonymous {
				validText(v.Field(i))
			}
		}
	case reflect.Slice, reflect.Array:
		if v.Type().Elem().Kind() == reflect.Uint8 {
			return
		}
		for i := range v.Len() {
			validText(v.Index(i))
		}
	case reflect.Map:
		for _, k := range v.MapKeys() {
			value := reflect.ValueOf(ValidText(v.MapIndex(k).Interface()))
			if !value.IsValid() {
				continue
			}
			v.SetMapIndex(k, reflect.Value{})
			v.SetMapIndex(reflect.ValueOf(ValidText(k.Interface())), value)
		}
	}
}
