package rowout

import (
	"io"
	"strings"
	"testing"
)

func TestCSVWarnsOfFormulasOnce(t *testing.T) {
	for _, c := range []struct {
		value   string
		protect bool
		want    int
	}{{"=1+1", false, 1}, {"=1+1", true, 0}, {"-1.5", false, 0}} {
		var warnings strings.Builder
		err := NewCSV(io.Discard, c.protect, &warnings).Strings(c.value, c.value)
		if err != nil || strings.Count(warnings.String(), "--protect-formulas") != c.want {
			t.Errorf("%+v: %q, %v", c, warnings.String(), err)
		}
	}
}
