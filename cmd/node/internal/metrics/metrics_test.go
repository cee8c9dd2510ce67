package metrics

import (
	"os"
	"regexp"
	"strings"
	"testing"
)

// Alert rules and the dashboard ask for nothing that a node doesn't tell.
func TestRulesAndDashboardKnowTheMetrics(t *testing.T) {
	for _, path := range []string{"../../../../deploy/prometheus/alerts.yml", "../../../../deploy/grafana/everpage.json"} {
		text, err := os.ReadFile(path)
		if err != nil {
			t.Fatal(err)
		}
		names := regexp.MustCompile(`everpage_[a-z_]+`).FindAllString(string(text), -1)
		if len(names) < 10 {
			t.Errorf("%s has only %d metrics", path, len(names))
		}
		for _, name := range names {
			if strings.HasPrefix(name, "everpage_machine_") { // "everpage primary" has these; see TestFailoverIsMonitored_Slow
				continue
			}
			if help[name] == "" && name != readSeconds+"_bucket" && name != readSeconds+"_count" {
				t.Errorf("%s asks for %s, which there is not", path, name)
			}
		}
	}
}

// deploy/test/prometheus/check.sh raises every alert.
func TestAlertsAreTried(t *testing.T) {
	rules, err := os.ReadFile("../../../../deploy/prometheus/alerts.yml")
	if err != nil {
		t.Fatal(err)
	}
	tried, err := os.ReadFile("../../../../deploy/test/prometheus/alerts_test.yml")
	if err != nil {
		t.Fatal(err)
	}
	alerts := regexp.MustCompile(`alert: (\w+)`).FindAllStringSubmatch(string(rules), -1)
	if len(alerts) < 10 {
		t.Errorf("there are only %d alerts", len(alerts))
	}
	for _, a := range alerts {
		if !strings.Contains(string(tried), `alertname="`+a[1]+`"`) {
			t.Errorf("no situation raises %s", a[1])
		}
	}
}
