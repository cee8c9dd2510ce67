package redo

import (
	"bytes"
	"errors"
	"slices"
	"testing"

	"everpage/wal/pg"
)

// This file has what the tests of all index methods share.

// mustAddItems adds items to a new page, in their order.
func mustAddItems(t testing.TB, p pg.Page, items [][]byte) {
	t.Helper()
	for i, item := range items {
		if err := addItem(p, item, pg.OffsetNumber(i+1)); err != nil {
			t.Fatal(err)
		}
	}
}

// changeCase is a delta, and how its page is shown afterwards.
type changeCase struct {
	name string
	page pg.Page
	d    *Delta
	want string
}

func expectChanges(t *testing.T, m *manager, show func(pg.Page) string, cases []changeCase) {
	for _, tc := range cases {
		if err := m.apply(tc.page, tc.d); err != nil {
			t.Errorf("%s: %v", tc.name, err)
		} else if got := show(tc.page); got != tc.want {
			t.Errorf("%s:\n%s, want\n%s", tc.name, got, tc.want)
		}
	}
}

// imageCase is a changeCase of a manager that may go on after a restored image.
type imageCase struct {
	name  string
	page  pg.Page
	d     *Delta
	want  string
	image bool // the change is made to a restored image too, and by it alone
}

func expectChangesAndImages(t *testing.T, m *manager, show func(pg.Page) string, cases []imageCase) {
	for _, tc := range cases {
		t.Run(tc.name, func(t *testing.T) {
			restored := slices.Clone(tc.page)
			want := slices.Clone(tc.page)
			expectChanges(t, m, show, []changeCase{{tc.name, tc.page, tc.d, tc.want}})
			if err := m.afterImage(restored, tc.d); err != nil {
				t.Fatal(err)
			}
			if tc.image {
				want = tc.page
			}
			if !bytes.Equal(restored, want) {
				t.Fatalf("a restored page is\n%s, want\n%s", show(restored), show(want))
			}
		})
	}
}

// refusal is a delta that does not fit its page.
type refusal struct {
	page pg.Page
	d    *Delta
}

func expectRefusals(t *testing.T, m *manager, cases map[string]refusal) {
	for name, tc := range cases {
		if err := m.apply(tc.page, tc.d); err == nil || errors.Is(err, errNoChange) {
			t.Errorf("%s: %v, want an error", name, err)
		}
	}
}
