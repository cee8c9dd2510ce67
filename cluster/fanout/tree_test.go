package fanout

import (
	"fmt"
	"slices"
	"strings"
	"testing"

	"everpage/deploy/test/randtest"
)

// lay takes nodes with IDs of one letter. A capital has a slot, and "-" marks a dead node.
func lay(text string) Tree {
	var nodes []Node
	for word := range strings.FieldsSeq(text) {
		nodes = append(nodes, Node{ID: word[:1], Slot: word < "a", Alive: !strings.Contains(word, "-")})
	}
	return Lay(nodes)
}

func TestLay(t *testing.T) {
	for nodes, want := range map[string]string{
		"A B C d e f":             "map[A:[d] B:[e] C:[f]]",
		"A B C d e f g h i j k l": "map[A:[d g] B:[e h] C:[f i] d:[j] e:[k] f:[l]]",
		"A b- c d e":              "map[A:[c d] c:[e]]",
		"a b c D":                 "map[D:[a b] a:[c]]",
		"A- b c":                  "map[]",
	} {
		if got := fmt.Sprint(lay(nodes).fed); got != want {
			t.Errorf("%s: %s, want %s", nodes, got, want)
		}
	}
}

func TestCandidates(t *testing.T) {
	tree := lay("A- B C D e f g h i k l- m")
	for id, want := range map[string]string{"e": "BCDA", "g": "DfeBCA", "m": "efghikBCDA"} {
		if got := strings.Join(tree.Candidates(id), ""); got != want {
			t.Errorf("%s may follow %s, want %s", id, got, want)
		}
	}
}

func TestEveryViewIsATreeInOneOrder(t *testing.T) {
	random := randtest.New(t)
	for range 200 {
		nodes := make([]Node, 1+random.IntN(50))
		for i := range nodes {
			nodes[i] = Node{ID: fmt.Sprint(i), Alive: random.IntN(5) > 0, Slot: random.IntN(10) == 0}
		}
		tree := Lay(nodes)
		for _, n := range nodes {
			needsFeeder := n.Alive && !n.Slot && len(tree.Roots()) > 0
			if len(tree.fed[n.ID]) > maxFed || needsFeeder != (tree.Feeder(n.ID) != "") {
				t.Fatalf("%v: node %s in %v", nodes, n.ID, tree.fed)
			}
			closesCycle := func(id string) bool { return !nodes[tree.index(id)].Slot && !tree.Precedes(id, n.ID) }
			if slices.ContainsFunc(tree.Candidates(n.ID), closesCycle) {
				t.Fatalf("%v: node %s may follow %v", nodes, n.ID, tree.Candidates(n.ID))
			}
			if needsFeeder && tree.Chain(tree.Feeder(n.ID)) < tree.Chain(n.ID) {
				t.Fatalf("%v: the chain of node %s is longer than its feeder's", nodes, n.ID)
			}
		}
	}
}
