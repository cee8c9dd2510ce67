package objectstore

import (
	"testing"

	"everpage/cluster/command"
)

func TestBranchLayersStayFew(t *testing.T) {
	const uploads, each = 10_000, 1 << 20
	var layers []command.BranchLayer
	var uploaded int64
	for range uploads {
		keep, next := unmerged(layers), command.BranchLayer{Length: each}
		for _, l := range layers[keep:] {
			next.Length += l.Length
		}
		layers, uploaded = append(layers[:keep], next), uploaded+next.Length
		if len(layers) > 16 {
			t.Fatalf("%d layers: %v", len(layers), layers)
		}
	}
	if times := uploaded / (uploads * each); times > 14 {
		t.Errorf("each byte was uploaded %d times", times)
	}
}
