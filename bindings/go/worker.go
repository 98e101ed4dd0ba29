package sqlitemsg

import (
	"context"
	"database/sql/driver"
	"encoding/json"
	"errors"
	"fmt"
	"log/slog"
	"strings"
	"time"
)

// Handler does the work for one message, outside a transaction. An error or a panic fails the attempt.
//
// The result is stored as database/sql stores an argument. A struct, a map or a slice becomes JSON.
// Stopping the worker does not cancel ctx, so that the handler can finish. To learn that the job
// was cancelled, use WithClaim.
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
	w := &worker{c: c, ctx: context.WithoutCancel(ctx), handler: handler, timeout: options.Timeout}
	err = errors.Join(
		c.RegisterFunc("msg_go_handler", w.handle, false),
		c.RegisterFunc("msg_go_settlement", w.settlement, false),
		c.RegisterFunc("msg_go_fail", w.fail, false),
		c.RegisterFunc("msg_go_is_blob", w.isBlob, false),
		c.RegisterFunc("msg_go_on_error", w.onError, false),
	)
	if err != nil || ctx.Err() != nil {
		return err
	}
	defer c.wakeWhenDone(ctx)()
	_, err = c.query("SELECT "+function+"(?, nullif(?, ''), ?)", topic, options.Commit, options.json())
	return err
}

// This statement settles the job itself, because no other can be compiled while a shared cache's schema is locked.
const runSQL = `SELECT ifnull(msg_go_handler(ifnull(:token, ''), ` + messageParameters + `),
	CASE typeof(msg_go_settlement())
	WHEN 'text' THEN msg_go_fail(msg_reject(:id, msg_go_settlement(), :token))
	WHEN 'integer' THEN msg_go_fail(msg_snooze(:id, msg_go_settlement(), :token))
	ELSE iif(msg_go_is_blob(), x'', NULL) END)`

func (o Options) json() string {
	all := map[string]any{"run": runSQL, "on_error": "SELECT msg_go_on_error(:error, :id, :topic, :attempts)"}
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

// worker has the SQL functions that msg_work calls.
type worker struct {
	c        *connection
	ctx      context.Context
	handler  Handler
	timeout  time.Duration
	last     ending
	loggedID string // The current attempt of this message has failed, and is in the log.
}

func (w *worker) handle(token string, row ...driver.Value) (any, error) {
	ctx, cancel := w.ctx, func() {}
	if w.timeout != 0 {
		ctx, cancel = context.WithTimeout(ctx, w.timeout)
	}
	defer cancel()
	message, e := newMessage(row), &w.last
	w.last, w.loggedID = ending{}, ""
	w.c.watchClaim(ctx, message.ID, token, func(ctx context.Context) { e.record(ctx, w.handler, message) })
	if e.succeeded {
		return e.result, nil
	}
	if e.snooze != nil {
		e.reason = "the handler cannot snooze a message on which it has no claim"
		return nil, nil
	}
	// The handler's own failure is logged here, because on_error waits for the commit and gets a shorter text.
	w.log(message, token, e.reason, e.stack...)
	w.loggedID = message.ID
	e.reason = strings.ReplaceAll(e.reason, "\x00", `\0`) // go-sqlite3 cuts a function's text at a NUL.
	if e.isRejected {
		return nil, nil
	}
	return w.fail(0)
}

// settlement returns the reason of a rejection, the delay of a snooze, or nil.
func (w *worker) settlement() any {
	switch {
	case w.last.isRejected:
		return w.last.reason
	case w.last.snooze != nil:
		return w.last.snooze.delay.Milliseconds()
	}
	return nil
}

// fail keeps the SQL of Commit from running. msg_work ignores this error if the job is settled.
// Its unused argument makes SQLite call msg_reject or msg_snooze first.
func (w *worker) fail(int64) (any, error) {
	return nil, errors.New(w.last.reason)
}

// isBlob is needed because go-sqlite3 turns an empty blob into NULL.
func (w *worker) isBlob() bool {
	blob, _ := w.last.result.([]byte)
	return blob != nil
}

func (w *worker) onError(reason, id, topic string, attempts int64) any {
	if id != w.loggedID {
		w.log(Message{ID: id, Topic: topic, Attempts: int(attempts)}, "", reason)
	}
	return nil
}

func (w *worker) log(message Message, token, reason string, more ...any) {
	log := slog.With("topic", message.Topic, "id", message.ID, "attempt", message.Attempts).With(more...)
	if state := w.c.claimState(message.ID, token); state != "held" { // This may be why the handler has failed.
		log = log.With("claim", state)
	}
	log.ErrorContext(w.ctx, "sqlitemsg: a handler failed", "error", fmt.Sprintf("%.4000s", reason))
}
