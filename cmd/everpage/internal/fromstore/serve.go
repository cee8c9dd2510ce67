package fromstore

import (
	"context"
	"errors"
	"os"

	"everpage/cmd/node"
)

// This file runs the attempts of a command. Each has a new node. Another one follows if an earlier root may have an
// expired target (earlier.go), or if a recovery can avoid the damage that this one has met (damage.go).

// errRepeat ends an attempt, once Backup.repeat describes the next.
var errRepeat = errors.New("the command starts over")

// Serve recovers the node, calls task, and stops the node. It may repeat all that if task fails.
func (b *Backup) Serve(ctx context.Context, task func(context.Context) error) error {
	for {
		err := b.attempt(ctx, task)
		if !errors.Is(err, errRepeat) {
			return err
		}
		if err := os.RemoveAll(b.scratch.data()); err != nil {
			return err
		}
	}
}

// attempt runs one node. The end of ctx interrupts the recovery or the task. In the second case the node outlives the task,
// which may need it to clean up.
func (b *Backup) attempt(ctx context.Context, task func(context.Context) error) error {
	running, stop := context.WithCancel(context.WithoutCancel(ctx))
	defer stop()
	keepRunning := context.AfterFunc(ctx, stop)
	outcome := context.Canceled // of the task
	failure := node.Run(running, b.config(), func(running context.Context, n node.Running) (err error) {
		defer stop()
		b.recovered, err = n.Recovered(running)
		if err != nil || !keepRunning() {
			return err
		}
		ctx, cancel := context.WithCancel(ctx)
		defer cancel()
		defer context.AfterFunc(running, cancel)()
		outcome = b.judge(ctx, task(ctx))
		return nil
	})
	if failure != nil && ctx.Err() == nil {
		return failure
	}
	return outcome
}

// judge turns the error of a task into errRepeat, or adds what its user can do.
func (b *Backup) judge(ctx context.Context, outcome error) error {
	switch {
	case outcome == nil, ctx.Err() != nil, errors.Is(outcome, errRepeat):
		return outcome
	case b.lacksTarget(outcome):
		return b.tryEarlierRoot(ctx, outcome)
	}
	return b.judgeDamage(ctx, outcome)
}
