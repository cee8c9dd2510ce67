package succession

import "testing"

func TestRecognize(t *testing.T) {
	ours, earlier := Checkpoint{LSN: 1000, Time: 50}, Checkpoint{LSN: 400, Time: 40}
	for _, c := range []struct {
		name string
		d    Directory
		main Ingested
		want string
	}{
		{"the primary", Directory{Last: ours, Own: true}, Ingested{5000, ours}, "followed"},
		{"the primary, shut down", Directory{Last: ours, Own: true, ShutDown: true}, Ingested{1120, ours}, "followed"},
		{"ahead of the node", Directory{Last: ours, Own: true}, Ingested{900, earlier}, "unknown"},
		{"its record has not arrived whole", Directory{Last: ours, Own: true}, Ingested{1000, earlier}, "unknown"},
		{"a reboot, or a copy that has not started", Directory{Last: ours}, Ingested{5000, ours}, "unknown"},
		{"a copy that has recovered", Directory{Last: ours, Own: true}, Ingested{5000, earlier}, "refused"},
		{"a copy with a checkpoint at the same position", Directory{Last: ours, Own: true}, Ingested{1120, Checkpoint{1000, 51}}, "refused"},
		{"a copy of the stopped primary", Directory{Last: ours, ShutDown: true}, Ingested{5000, ours}, "refused"},
	} {
		followed, err := Recognize(c.d, c.main)
		got := "unknown"
		if err != nil {
			got = "refused"
		} else if followed {
			got = "followed"
		}
		if got != c.want {
			t.Errorf("%s: %s, want %s", c.name, got, c.want)
		}
	}
}
