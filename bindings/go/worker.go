package sqlitemsg

import (
	"context"
	"database/sql/driver"
	"encoding/json"
	"errors"
	"fmt"
	"log/slog"
	"runtime/debug"
	"time"
)

// Handler does the work for one message, outside a transaction. An error or a panic fails the attempt.
//
// The result is stored as database/sql stores an argument. A struct, a map or a slice becomes JSON.
// Stopping the worker does not cancel ctx, so that the handler can finish.
type Handler func(ctx context.Context, message Message) (any, error)

// Options are the optional parts of a worker.
type Options struct {
	// Commit is SQL that commits together with the acknowledgement. It gets the handler's result as :result.
	Commit string
	// Max ends the worker after this many deliveries.
	Max int64
	// Idle ends the worker after this long without a message.
	Idle time.Duration
	// Lease limits how long a dead worker keeps its job. The default is the setting lease_ms.
	Lease time.Duration
	// Timeout fails an attempt whose handler takes this long, and is the deadline of the handler's ctx.
	Timeout time.Duration
}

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

// Work handles the jobs of a topic or pattern one at a time. When ctx ends, it finishes its job and returns nil.
func (db *DB) Work(ctx context.Context, topic string, handler Handler, options Options) error {
	return db.run(ctx, "msg_work", topic, handler, options)
}

// Serve is like Work, but handles calls and requests, and sends the handler's result as the answer.
func (db *DB) Serve(ctx context.Context, topic string, handler Handler, options Options) error {
	return db.run(ctx, "msg_serve", topic, handler, options)
}

func (db *DB) run(ctx context.Context, function, topic string, handler Handler, options Options) error {
	c, err := db.connect()
	if err != nil {
		return err
	}
	defer c.Close()
	var blob []byte // go-sqlite3 turns an empty blob into NULL, so a second function tells them apart.
	err = c.RegisterFunc("msg_go_handler", func(row ...driver.Value) (any, error) {
		ctx, cancel := context.WithoutCancel(ctx), func() {}
		if options.Timeout != 0 {
			ctx, cancel = context.WithTimeout(ctx, options.Timeout)
		}
		defer cancel()
		result, err := c.handle(ctx, handler, newMessage(row))
		blob, _ = result.([]byte)
		return result, err
	}, false)
	err = errors.Join(err, c.RegisterFunc("msg_go_is_blob", func() bool { return blob != nil }, false))
	if err != nil || ctx.Err() != nil {
		return err
	}
	// If this check fails, the call below reports the cause or outlasts it.
	if rows, err := c.query("SELECT msg_check_layout()"); err == nil && rows[0][0] != nil {
		slog.WarnContext(ctx, "sqlitemsg: the queue has nodes of another layout", "warning", rows[0][0])
	}
	defer c.wakeWhenDone(ctx)()
	_, err = c.query("SELECT "+function+"(?, nullif(?, ''), ?)", topic, options.Commit, options.json())
	return err
}

func (o Options) json() string {
	all := map[string]any{"run": "SELECT ifnull(msg_go_handler(" + messageParameters + "), iif(msg_go_is_blob(), x'', NULL))"}
	if o.Max != 0 {
		all["max"] = o.Max
	}
	for name, duration := range map[string]time.Duration{"idle_ms": o.Idle, "lease_ms": o.Lease, "timeout_ms": o.Timeout} {
		if duration != 0 {
			all[name] = duration.Milliseconds()
		}
	}
	text, _ := json.Marshal(all) // Texts and integers cannot fail.
	return string(text)
}

// handle calls the handler in a goroutine, so that neither a panic nor runtime.Goexit unwinds through SQLite.
func (c *connection) handle(ctx context.Context, handler Handler, message Message) (any, error) {
	var result any
	failure, isRejected := "the handler called runtime.Goexit", false
	var stack []any // After a panic, this is an attribute for the log.
	succeeded := make(chan bool, 1)
	go func() {
		defer close(succeeded)
		defer func() {
			if cause := recover(); cause != nil {
				failure, stack = fmt.Sprint("panic: ", cause), []any{"stack", string(debug.Stack())}
			}
		}()
		value, err := handler(ctx, message)
		if err == nil {
			result, err = sqlValue(value)
		}
		if err != nil { // The error's methods may panic too.
			failure, isRejected = err.Error(), errors.As(err, &rejection{})
		}
		succeeded <- err == nil
	}()
	if <-succeeded {
		return result, nil
	}
	log := slog.With("topic", message.Topic, "id", message.ID, "attempt", message.Attempts).With(stack...)
	log.ErrorContext(ctx, "sqlitemsg: a handler failed", "error", fmt.Sprintf("%.4000s", failure))
	if isRejected { // If this fails, the error below still fails the attempt.
		_, _ = c.query("SELECT msg_reject(?, ?)", message.ID, failure)
	}
	return nil, errors.New(failure)
}
