package notable

import (
	"cmp"
	"slices"

	"everpage/redo"
	"everpage/wal"
	"everpage/wal/pg"
)

// undoPrefix is pageapi.UndoPrefix: a message with it is the mark of an undo.
const undoPrefix = "everpage.undo"

const (
	maxMessages     = 16      // of a transaction, other than marks
	maxMessageBytes = 2 << 10 // of the prefix and of the content of each
	maxMarks        = 256     // of a transaction
	maxMarkBytes    = 1 << 20 // of all their contents
	maxOpenBytes    = 2 << 20 // of the messages of all open transactions; marks may take as much again
)

// Message is a transactional logical message. A truncated one without prefix and content stands for omitted ones.
type Message struct {
	Prefix, Content string
	Truncated       bool
	at              pg.LSN
}

func (m Message) isMark() bool     { return m.Prefix == undoPrefix }
func (m Message) isOmission() bool { return m.Truncated && m.Prefix == "" && m.Content == "" }
func (m Message) size() int        { return logBytes + len(m.Prefix) + len(m.Content) }

// bounded returns what a transaction with the given messages keeps of one more, if anything.
func bounded(kept []Message, m Message) (_ Message, ok bool) {
	count, room := maxMessages, maxMessageBytes
	if m.isMark() {
		count, room = maxMarks, maxMarkBytes
	}
	for _, k := range kept {
		if k.isMark() == m.isMark() {
			if count--; k.isMark() {
				room -= len(k.Content)
			}
		}
	}
	if count <= 0 || m.isOmission() {
		return Message{Truncated: true, at: m.at}, !slices.ContainsFunc(kept, Message.isOmission)
	}
	if len(m.Content) > room {
		m.Content, m.Truncated = m.Content[:room], true
	}
	return m, true
}

// message keeps a record's message until its transaction or subtransaction ends.
func (t *Tracker) message(rec *wal.Record) {
	prefix, content, ok := redo.TransactionalMessage(rec)
	room, open := maxMessageBytes, maxOpenBytes
	if string(prefix) == undoPrefix {
		room, open = maxMarkBytes, 2*maxOpenBytes
	}
	if !ok || t.messageBytes > open {
		return
	}
	m := Message{string(prefix[:min(len(prefix), room)]), string(content[:min(len(content), room)]), max(len(prefix), len(content)) > room, rec.Start}
	if m, ok = bounded(t.messages[rec.XID], m); ok {
		t.keepMessage(rec.XID, m)
		t.logMessage(rec.XID, m)
	}
}

func (t *Tracker) keepMessage(xid pg.TransactionID, m Message) {
	t.messages[xid], t.messageBytes = append(t.messages[xid], m), t.messageBytes+m.size()
}

// takeMessages removes the messages of one transaction or subtransaction.
func (t *Tracker) takeMessages(xid pg.TransactionID) []Message {
	list := t.messages[xid]
	for _, m := range list {
		t.messageBytes -= m.size()
	}
	if delete(t.messages, xid); list != nil && t.log != nil {
		t.log = appendNumbers(t.log, logMessagesEnd, uint64(xid))
	}
	return list
}

// endMessages removes the messages of a transaction and its subtransactions, and returns them in WAL order.
func (t *Tracker) endMessages(o *redo.Completion) []Message {
	if len(t.messages) == 0 {
		return nil
	}
	all := t.takeMessages(o.XID)
	for _, xid := range o.Subtransactions {
		all = append(all, t.takeMessages(xid)...)
	}
	slices.SortFunc(all, func(a, b Message) int { return cmp.Compare(a.at, b.at) })
	kept := all[:0]
	for _, m := range all {
		if m, ok := bounded(kept, m); ok {
			kept = append(kept, m)
		}
	}
	return kept
}

func appendMessages(b []byte, messages ...Message) []byte {
	for _, m := range messages {
		b = append(appendNumbers(b, bit(m.Truncated), uint64(len(m.Prefix))), m.Prefix...)
		b = append(appendNumbers(b, uint64(len(m.Content))), m.Content...)
	}
	return b
}

func (d *decoder) text() (s string) {
	n := d.length()
	s, d.b = string(d.b[:n]), d.b[n:]
	return s
}

func (d *decoder) message(at pg.LSN) Message {
	return Message{Truncated: d.number() != 0, Prefix: d.text(), Content: d.text(), at: at}
}

func (d *decoder) messages() (list []Message, err error) {
	for len(d.b) > 0 {
		list = append(list, d.message(0))
	}
	return list, d.err
}

// DecodeMessages reads a version of MessagesID.
func DecodeMessages(value []byte) ([]Message, error) { return newDecoder(value).messages() }
