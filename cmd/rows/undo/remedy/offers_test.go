package remedy

import (
	"slices"
	"strings"
	"testing"

	"everpage/cmd/rows/undo/report"
)

func TestOffersThatDeleteRowsComeLast(t *testing.T) {
	found := []string{"--empty-new-tables --trust-keys", "--empty-new-tables", "--trust-keys", "--merge", "--skip-conflicts"}
	want := []string{"--merge", "--skip-conflicts", "--trust-keys", "--empty-new-tables", "--empty-new-tables --trust-keys"}
	var offers []Offer
	for _, flags := range found {
		offers = append(offers, Offer{Offer: report.Offer{Flags: strings.Fields(flags)}})
	}
	var got []string
	for _, offer := range safestFirst(offers) {
		got = append(got, strings.Join(offer.Flags, " "))
	}
	if !slices.Equal(got, want) {
		t.Errorf("got %q, want %q", got, want)
	}
}
