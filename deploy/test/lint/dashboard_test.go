package lint

import (
	"os"
	"testing"

	"github.com/grafana/grafana-foundation-sdk/go/cog"
	"github.com/grafana/grafana-foundation-sdk/go/dashboard"
	"github.com/grafana/grafana-foundation-sdk/go/prometheus"
	"github.com/grafana/grafana-foundation-sdk/go/stat"
	"github.com/grafana/grafana-foundation-sdk/go/timeseries"
)

// TestDashboard reads the dashboard as Grafana's own types do: no field is unknown, missing or of another type.
func TestDashboard(t *testing.T) {
	known := cog.NewRuntime()
	known.RegisterPanelcfgVariant(stat.VariantConfig())
	known.RegisterPanelcfgVariant(timeseries.VariantConfig())
	known.RegisterDataqueryVariant(prometheus.VariantConfig())

	b, err := os.ReadFile("../../grafana/everpage.json")
	if err != nil {
		t.Fatal(err)
	}
	//lint:ignore SA1019 the newer format is read by Grafana 12 and later only, this one by all
	var board dashboard.Dashboard
	if err := board.UnmarshalJSONStrict(b); err != nil && err.Error() != "" { // it returns an empty list of errors for none
		t.Fatal(err)
	}
	if err := board.Validate(); err != nil {
		t.Fatal(err)
	}
	if len(board.Panels) == 0 {
		t.Fatal("the dashboard has no panels")
	}
}
