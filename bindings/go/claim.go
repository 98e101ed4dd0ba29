package sqlitemsg

import (
	"context"
	"errors"
	"time"
)

// One of these errors is the context.Cause of a context from WithClaim whose claim has ended.
var (
	ErrCancelled = errors.New("sqlitemsg: the job was cancelled")
	ErrClaimLost = errors.New("sqlitemsg: the worker has lost its claim on the job")
)

// msg_claim_state answers from memory, so asking it this often costs no round trip.
const claimPollInterval = 100 * time.Millisecond

// Under this key, a handler's context has another context, which ends with the claim.
type claimKey struct{}

// WithClaim derives a context from a handler's ctx. It also ends when the job is cancelled,
// when the worker loses its claim, and when the handler returns. Outside a handler, the result is ctx.
func WithClaim(ctx context.Context) context.Context {
	claim, ok := ctx.Value(claimKey{}).(context.Context)
	if !ok {
		return ctx
	}
	derived, cancel := context.WithCancelCause(ctx)
	end := func() { cancel(context.Cause(claim)) }
	if claim.Err() != nil {
		end()
	} else {
		context.AfterFunc(claim, end)
	}
	return derived
}

// claimState returns "held" unless the claim is known to have ended. A broadcast has an empty token.
func (c *connection) claimState(id, token string) any {
	if token != "" {
		if rows, err := c.query("SELECT msg_claim_state(?, ?)", id, token); err == nil {
			return rows[0][0]
		}
	}
	return "held"
}

// watchClaim calls work in a goroutine and follows the claim until that has ended.
// The queries must stay in the calling goroutine, whose thread holds the connection's mutex.
func (c *connection) watchClaim(ctx context.Context, id, token string, work func(context.Context)) {
	claim, end := context.WithCancelCause(context.Background())
	defer end(nil)
	done := make(chan struct{})
	go func() {
		defer close(done)
		work(context.WithValue(ctx, claimKey{}, claim))
	}()
	ticker := time.NewTicker(claimPollInterval)
	defer ticker.Stop()
	for claim.Err() == nil {
		select {
		case <-done:
			return
		case <-ticker.C:
		}
		switch c.claimState(id, token) {
		case "cancelled":
			end(ErrCancelled)
		case "lost":
			end(ErrClaimLost)
		}
	}
	<-done
}
