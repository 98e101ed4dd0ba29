package sqlitemsg

import (
	"context"
	"errors"
	"fmt"
	"runtime/debug"
	"strings"
	"time"
)

type rejection struct{ error }

func (r rejection) Unwrap() error { return r.error }

// Reject marks a handler's error as one that no retry can cure. The job becomes a dead letter at once.
// Reject(nil) is nil.
func Reject(err error) error {
	if err == nil {
		return nil
	}
	return rejection{err}
}

type snooze struct{ delay time.Duration }

func (s snooze) Error() string { return "the job is snoozed for " + s.delay.String() }

// Snooze returns the error with which a handler postpones its job. That uses no attempt, and is not logged.
func Snooze(delay time.Duration) error {
	return &snooze{max(delay, 0)}
}

// ending says how a handler has ended.
type ending struct {
	succeeded, isRejected bool
	result                any
	snooze                *snooze
	reason                string
	stack                 []any // After a panic, this is an attribute for the log.
}

// record calls the handler. It needs a goroutine of its own, so that runtime.Goexit does not unwind through SQLite.
func (e *ending) record(ctx context.Context, handler Handler, message Message) {
	e.reason = "the handler called runtime.Goexit"
	defer func() {
		if cause := recover(); cause != nil {
			e.reason, e.stack = fmt.Sprint("panic: ", cause), []any{"stack", string(debug.Stack())}
		}
	}()
	value, err := handler(ctx, message)
	if err == nil {
		e.result, err = sqlValue(value)
	}
	if e.succeeded = err == nil; e.succeeded {
		return
	}
	// The error's methods may panic too.
	e.reason, e.isRejected = err.Error(), errors.As(err, &rejection{})
	if !e.isRejected {
		errors.As(err, &e.snooze)
	}
	for cause := errors.Unwrap(err); cause != nil; cause = errors.Unwrap(cause) {
		if text := cause.Error(); !strings.Contains(e.reason, text) {
			e.reason += ": " + text
		}
	}
}
