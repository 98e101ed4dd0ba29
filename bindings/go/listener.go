package sqlitemsg

import (
	"context"
	"errors"
	"log/slog"
	"strings"
	"sync"
	"time"

	"github.com/mattn/go-sqlite3"
)

// ErrClosed is the error of Next after Close.
var ErrClosed = errors.New("sqlitemsg: the listener is closed")

const (
	// Without a LIMIT, an await would commit for each row.
	await      = "SELECT " + messageColumns + " FROM msg_await(NULL, '1h', 100) LIMIT 100"
	retryPause = 100 * time.Millisecond
)

// Listener receives the events that are published while it is open.
type Listener struct {
	open     context.Context // Close ends this.
	close    context.CancelFunc
	mutex    sync.Mutex // It guards the fields below, also during a wait.
	c        *connection
	received []Message
}

// Listen subscribes to topics or patterns. The listener gets the events that are published after it returns.
func (db *DB) Listen(topic string, more ...string) (*Listener, error) {
	c, err := db.connect()
	if err != nil {
		return nil, err
	}
	for _, pattern := range append([]string{topic}, more...) {
		if _, err := c.query("SELECT msg_listen(?)", pattern); err != nil {
			c.Close()
			return nil, err
		}
	}
	l := &Listener{c: c}
	l.open, l.close = context.WithCancel(context.Background())
	return l, nil
}

// Next waits for the next event, and outlasts a locked file or an outage.
// If ctx ends first, Next returns its error, and a later call misses no event because of that.
func (l *Listener) Next(ctx context.Context) (Message, error) {
	l.mutex.Lock()
	defer l.mutex.Unlock()
	for hasWarned := false; ; {
		switch {
		case l.open.Err() != nil:
			return Message{}, ErrClosed
		case ctx.Err() != nil:
			return Message{}, ctx.Err()
		case len(l.received) > 0:
			event := l.received[0]
			l.received = l.received[1:]
			return event, nil
		}
		err := l.receive(ctx)
		if err == nil {
			continue
		}
		if !isTemporary(err) {
			return Message{}, err
		}
		if !hasWarned {
			slog.WarnContext(ctx, "sqlitemsg: a listener keeps trying", "error", err)
		}
		hasWarned = true
		time.Sleep(retryPause)
	}
}

func (l *Listener) receive(ctx context.Context) error {
	defer l.c.wakeWhenDone(ctx)()
	defer l.c.wakeWhenDone(l.open)()
	rows, err := l.c.query(await)
	for _, row := range rows {
		l.received = append(l.received, newMessage(row))
	}
	return err
}

func isTemporary(err error) bool {
	cause, ok := errors.AsType[sqlite3.Error](err)
	return ok && (cause.Code == sqlite3.ErrBusy || cause.Code == sqlite3.ErrLocked ||
		strings.HasPrefix(cause.Error(), "msg: UNAVAILABLE:"))
}

// Close stops listening, and ends a Next that is waiting.
func (l *Listener) Close() error {
	l.close()
	l.mutex.Lock()
	defer l.mutex.Unlock()
	return l.c.Close()
}
