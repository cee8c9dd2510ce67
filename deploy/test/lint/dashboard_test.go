package lint

import (
	"bytes"
	"encoding/json"
	"image"
	"os"
	"slices"
	"testing"
)

// panel has the fields that the dashboard's panels use, so that a misspelled or mistyped one fails to decode.
type panel struct {
	ID                       int
	Type, Title, Description string
	Collapsed                bool
	Panels                   []panel
	GridPos                  struct{ X, Y, W, H int }
	Datasource               struct{ Type, UID string }
	Targets                  []struct{ RefID, Expr, LegendFormat string }
	FieldConfig              struct {
		Defaults struct {
			Unit       string
			Min        float64
			Thresholds struct {
				Mode  string
				Steps []struct {
					Color string
					Value *float64
				}
			}
		}
		Overrides []json.RawMessage
	}
	Options json.RawMessage // appearance only
}

// TestDashboard checks the structure of the dashboard. The end-to-end tests run its queries in Prometheus.
func TestDashboard(t *testing.T) {
	text, err := os.ReadFile("../../grafana/everpage.json")
	if err != nil {
		t.Fatal(err)
	}
	var board struct{ Panels json.RawMessage }
	if err := json.Unmarshal(text, &board); err != nil {
		t.Fatal(err)
	}
	decoder := json.NewDecoder(bytes.NewReader(board.Panels))
	decoder.DisallowUnknownFields()
	var panels []panel
	if err := decoder.Decode(&panels); err != nil || len(panels) == 0 {
		t.Fatalf("the dashboard has %d panels: %v", len(panels), err)
	}
	const gridWidth = 24
	for i, p := range panels {
		if p.area().Empty() || p.area().Max.X > gridWidth {
			t.Errorf("%q does not fit into the grid", p.Title)
		}
		for _, other := range panels[:i] {
			if p.ID == other.ID || p.area().Overlaps(other.area()) {
				t.Errorf("%q has the ID or the place of %q", p.Title, other.Title)
			}
		}
		if !slices.Contains([]string{"row", "stat", "timeseries"}, p.Type) {
			t.Errorf("%q has the unknown type %q", p.Title, p.Type)
		}
		if p.Type != "row" && (len(p.Targets) == 0 || p.Datasource.UID != "${datasource}") {
			t.Errorf("%q does not query the chosen data source", p.Title)
		}
	}
}

func (p panel) area() image.Rectangle {
	at := p.GridPos
	return image.Rect(at.X, at.Y, at.X+at.W, at.Y+at.H)
}
