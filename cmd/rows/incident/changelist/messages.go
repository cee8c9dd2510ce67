package changelist

import (
	"bytes"
	"context"
	"fmt"
	"unicode/utf8"

	"everpage/pageapi"
	"everpage/wal/pg"
)

// This file presents the messages that a transaction wrote with pg_logical_emit_message, which "everpage changes" shows
// with the rows of selected transactions. Nodes keep a limited number of messages, and only the beginning of a long
// one.

// Message is a transactional logical message.
type Message struct {
	Prefix    string `json:"prefix"`
	Content   string `json:"content"`
	Binary    bool   `json:"binary,omitempty"` // Content is in bytea's hex format, since it is not UTF-8 text
	Truncated bool   `json:"truncated,omitempty"`
}

// Messages returns the messages of the transaction that commits at a position, and lines that describe them, which the
// caller must escape for a terminal.
func Messages(ctx context.Context, c *pageapi.Client, commit pageapi.Position) (list []Message, lines []string, err error) {
	stored, known, err := c.Messages(ctx, commit)
	list = []Message{}
	for _, s := range stored {
		m := Message{Prefix: pg.Text(s.Prefix), Content: string(s.Content), Truncated: s.Truncated}
		// Truncation may have split a character. Remove its remains, so that text is not mistaken for binary data.
		for cut := 1; s.Truncated && cut < utf8.UTFMax && !utf8.ValidString(m.Content); cut++ {
			m.Content = m.Content[:len(m.Content)-1]
		}
		line := "message " + m.Prefix + ": " + pg.Text(m.Content)
		if m.Binary = !utf8.ValidString(m.Content) || bytes.IndexByte(s.Content, 0) >= 0; m.Binary {
			m.Content = fmt.Sprintf(`\x%x`, s.Content)
		}
		switch list = append(list, m); {
		case m.Prefix == pageapi.UndoPrefix: // the mark of an undo, which Status.Labels describes
		case m == Message{Truncated: true}: // the node's placeholder for the messages that it omitted
			known = false
		case m.Truncated:
			lines = append(lines, line+" (truncated)")
		default:
			lines = append(lines, line)
		}
	}
	if !known {
		lines = append(lines, "the transaction may have logical messages that were not recorded")
	}
	return list, lines, err
}
