// Package inquiry has what the nodes ask a primary besides its WAL. A node asks an attached server over SQL. The mount of
// "everpage primary" runs the same code on its server's socket, and the nodes send it the questions.
package inquiry

import (
	"context"
	"encoding/json"
	"errors"

	"everpage/wal/stream"
)

// Server answers the questions.
type Server interface {
	WALEnd(ctx context.Context) (stream.WALEnd, error)
	// Committed returns those of some 64-bit transaction IDs that have committed.
	Committed(ctx context.Context, xids []uint64) ([]uint64, error)
	Configuration(ctx context.Context, req ConfigurationRequest) (Configuration, error)
	Position(ctx context.Context) (Position, error)
	// Needs returns the stream.ManagedNeeds.
	Needs(ctx context.Context) ([]stream.Need, error)
}

// question is a call of a Server. One field is set.
type question struct {
	WALEnd        bool                  `json:",omitempty"`
	Committed     []uint64              `json:",omitempty"`
	Configuration *ConfigurationRequest `json:",omitempty"`
	Position      bool                  `json:",omitempty"`
	Needs         bool                  `json:",omitempty"`
}

// Answer answers a question of a Remote.
func Answer(ctx context.Context, s Server, body json.RawMessage) (json.RawMessage, error) {
	var q question
	if err := json.Unmarshal(body, &q); err != nil {
		return nil, err
	}
	switch {
	case q.WALEnd:
		return encode(s.WALEnd(ctx))
	case q.Committed != nil:
		return encode(s.Committed(ctx, q.Committed))
	case q.Configuration != nil:
		return encode(s.Configuration(ctx, *q.Configuration))
	case q.Position:
		return encode(s.Position(ctx))
	case q.Needs:
		return encode(s.Needs(ctx))
	}
	return nil, errors.New("the mount does not know the question; upgrade Everpage on its machine")
}

func encode[T any](answer T, err error) (json.RawMessage, error) {
	if err != nil {
		return nil, err
	}
	return json.Marshal(answer)
}

// Remote is a Server that carries each question to Answer.
type Remote func(context.Context, json.RawMessage) (json.RawMessage, error)

func ask[T any](ctx context.Context, r Remote, q question) (answer T, err error) {
	body, err := json.Marshal(q)
	if err != nil {
		return answer, err
	}
	body, err = r(ctx, body)
	if err != nil {
		return answer, err
	}
	err = json.Unmarshal(body, &answer)
	return answer, err
}

// WALEnd implements Server.
func (r Remote) WALEnd(ctx context.Context) (stream.WALEnd, error) {
	return ask[stream.WALEnd](ctx, r, question{WALEnd: true})
}

// Committed implements Server.
func (r Remote) Committed(ctx context.Context, xids []uint64) ([]uint64, error) {
	return ask[[]uint64](ctx, r, question{Committed: xids})
}

// Configuration implements Server.
func (r Remote) Configuration(ctx context.Context, req ConfigurationRequest) (Configuration, error) {
	return ask[Configuration](ctx, r, question{Configuration: &req})
}

// Position implements Server.
func (r Remote) Position(ctx context.Context) (Position, error) {
	return ask[Position](ctx, r, question{Position: true})
}

// Needs implements Server.
func (r Remote) Needs(ctx context.Context) ([]stream.Need, error) {
	return ask[[]stream.Need](ctx, r, question{Needs: true})
}
