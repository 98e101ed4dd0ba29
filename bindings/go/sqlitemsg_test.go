// These tests use the store that MSG_TARGET names.
package sqlitemsg_test

import (
	"context"
	"database/sql"
	"database/sql/driver"
	"errors"
	"fmt"
	"log"
	"os"
	"os/exec"
	"path/filepath"
	"reflect"
	"runtime"
	"strings"
	"testing"
	"time"

	msg "sqlitemsg"
)

const record = "INSERT INTO done VALUES (:result)"

var background = context.Background()

func same(t *testing.T, got, want any) {
	t.Helper()
	if !reflect.DeepEqual(got, want) {
		t.Fatalf("got %#v, want %#v", got, want)
	}
}

func column(t *testing.T, db *msg.DB, query string, arguments ...any) (all []any) {
	t.Helper()
	rows, err := db.Query(query, arguments...)
	same(t, err, nil)
	defer rows.Close()
	for rows.Next() {
		var value any
		same(t, rows.Scan(&value), nil)
		all = append(all, value)
	}
	same(t, rows.Err(), nil)
	return all
}

// open returns a pool with one connection, which a worker or listener must leave to the application.
func open(t *testing.T) *msg.DB { return openWith(t, "") }

func openWith(t *testing.T, parameters string) *msg.DB {
	t.Setenv("MSG_OPTIONS", fmt.Sprintf(`{"queue": "q%d"}`, time.Now().UnixNano()))
	db, err := msg.Open("sqlite3", "file:"+filepath.Join(t.TempDir(), "app.db")+"?_journal_mode=wal&_busy_timeout=60000"+parameters)
	same(t, err, nil)
	t.Cleanup(func() { db.Close() })
	db.SetMaxOpenConns(1)
	column(t, db, "CREATE TABLE done(value)")
	column(t, db, "INSERT INTO msg_policies(topic, backoff_ms) VALUES ('*', '1h')")
	return db
}

func enqueue(t *testing.T, db *msg.DB, values ...any) {
	for _, value := range values {
		column(t, db, "SELECT msg_enqueue('t', ?)", value)
	}
}

func TestValuesArriveAndReturnUnchanged(t *testing.T) {
	db := open(t)
	values := []any{[]byte{}, nil, int64(1) << 62, 0.1, "", "Grüße'); --", "a\x00b", []byte{0, 255}}
	enqueue(t, db, values...)
	var got []any
	same(t, db.Work(background, "t", func(_ context.Context, job msg.Message) (any, error) {
		got = append(got, job.Value)
		return job.Value, nil
	}, msg.Options{Commit: record, Max: int64(len(values))}), nil)
	same(t, got, values)
	same(t, column(t, db, "SELECT * FROM done"), values)
}

// A Go program runs no exit handler, so nothing could wait for the delivery after its commit.
func TestAJobReachesMongoDBAlthoughItsProgramExitsAtOnce(t *testing.T) {
	if !strings.HasPrefix(os.Getenv("MSG_TARGET"), "mongodb") {
		t.Skip("only MongoDB has an outbox")
	}
	if file := os.Getenv("SENDER_FILE"); file != "" {
		db, err := msg.Open("sqlite3", file)
		same(t, err, nil)
		column(t, db, "CREATE TABLE orders(job)")
		column(t, db, "INSERT INTO orders VALUES (msg_enqueue('t', 1))")
		os.Exit(0)
	}
	db, sender := open(t), exec.Command(os.Args[0], "-test.run="+t.Name())
	sender.Env = append(os.Environ(), "SENDER_FILE="+filepath.Join(t.TempDir(), "sender.db"), "GORACE=atexit_sleep_ms=0")
	same(t, sender.Run(), nil)
	same(t, column(t, db, "SELECT value FROM msg_jobs"), []any{int64(1)})
}

func TestOtherResultsAreConverted(t *testing.T) {
	db := open(t)
	results := []any{7, true, struct{ Cents int }{120}, time.Unix(0, 0).UTC(), sql.NullString{}, (*int)(nil), []byte(nil)}
	enqueue(t, db, 0, 1, 2, 3, 4, 5, 6)
	same(t, db.Work(background, "t", func(_ context.Context, job msg.Message) (any, error) {
		var i int
		err := job.JSON(&i)
		return results[i], err
	}, msg.Options{Commit: record, Max: 7}), nil)
	same(t, column(t, db, "SELECT * FROM done"), []any{int64(7), int64(1), `{"Cents":120}`, "1970-01-01T00:00:00Z", nil, nil, nil})
}

func TestEveryFailureCostsOnlyItsJob(t *testing.T) {
	db := open(t)
	enqueue(t, db, "error", "exit", "nil", "panic", "reject", "result", "swapped", "good")
	same(t, db.Work(background, "t", func(_ context.Context, job msg.Message) (any, error) {
		switch job.Text() {
		case "error":
			return nil, errors.New("not now")
		case "exit":
			runtime.Goexit()
		case "nil":
			return nil, (*os.PathError)(nil)
		case "panic":
			panic("oh no")
		case "reject":
			return nil, fmt.Errorf("order 7: %w", msg.Reject(errors.New("never")))
		case "result":
			return make(chan int), nil
		case "swapped":
			return errors.New("in the wrong place"), nil
		}
		return job.Value, nil
	}, msg.Options{Commit: record, Max: 8}), nil)
	same(t, column(t, db, "SELECT state || ': ' || substr(reason, 1, 33) FROM msg_jobs ORDER BY value"), []any{
		"delayed: not now", "delayed: the handler called runtime.Goexit", "delayed: panic: runtime error: invalid mem",
		"delayed: panic: oh no", "dead: order 7: never", "delayed: json: unsupported type: chan int",
		"delayed: the handler returned an error as ",
	})
	same(t, column(t, db, "SELECT * FROM done"), []any{"good"})
}

func TestAnyTextRejectsAJob(t *testing.T) {
	db := open(t)
	reasons := []string{"", "a\x00b", "a\xffb", "xx" + strings.Repeat("€", 6_000_000)}
	enqueue(t, db, 0, 1, 2, 3)
	same(t, db.Work(background, "t", func(_ context.Context, job msg.Message) (any, error) {
		return nil, msg.Reject(errors.New(reasons[job.Value.(int64)]))
	}, msg.Options{Max: 4}), nil)
	same(t, column(t, db, "SELECT substr(reason, 1, 3) FROM msg_jobs WHERE state = 'dead' ORDER BY value"),
		[]any{"unk", `a\0`, "a?b", "xx€"})
}

func TestATimeoutEndsTheContextAndFailsTheAttempt(t *testing.T) {
	db, logged := open(t), captureLog(t)
	enqueue(t, db, "slow")
	same(t, db.Work(background, "t", func(ctx context.Context, _ msg.Message) (any, error) {
		<-ctx.Done()
		return nil, ctx.Err()
	}, msg.Options{Max: 1, Timeout: 20 * time.Millisecond}), nil)
	same(t, column(t, db, "SELECT reason FROM msg_jobs"), []any{"The handler exceeded its timeout of 20 ms."})
	same(t, []any{len(logged()), strings.Contains(logged()[0], "claim=timed_out")}, []any{1, true})
}

// captureLog returns a function that lists the logged errors and warnings.
func captureLog(t *testing.T) func() []string {
	var text strings.Builder
	log.SetOutput(&text)
	t.Cleanup(func() { log.SetOutput(os.Stderr) })
	return func() []string { return strings.FieldsFunc(text.String(), func(r rune) bool { return r == '\n' }) }
}

func TestEachFailedAttemptIsLoggedOnce(t *testing.T) {
	db, logged := open(t), captureLog(t)
	enqueue(t, db, 0, 1, 2, 3, 4)
	endings := []error{errors.New("not now"), msg.Reject(errors.New("never")), msg.Snooze(time.Hour), nil}
	same(t, db.Work(background, "t", func(_ context.Context, job msg.Message) (any, error) {
		if i := job.Value.(int64); i < 4 {
			return nil, endings[i]
		}
		_, err := db.Exec("ALTER TABLE done ADD COLUMN note")
		return nil, err
	}, msg.Options{Commit: record, Max: 5}), nil)
	same(t, len(logged()), 3)
	for i, text := range []string{"not now", "never", `attempt=1 error="table done has 2 columns`} {
		same(t, strings.Contains(logged()[i], text), true)
	}
}

// terse is an error whose text leaves out its cause.
type terse struct{ cause error }

func (terse) Error() string   { return "failed" }
func (e terse) Unwrap() error { return e.cause }

func TestWrappedErrorsAreRecognizedButNotTheirTexts(t *testing.T) {
	db := open(t)
	snooze, reject := msg.Snooze(time.Hour), msg.Reject(errors.New("never"))
	endings := []error{
		snooze, fmt.Errorf("order 7: %w", snooze), errors.Join(os.ErrClosed, terse{snooze}), terse{reject},
		errors.Join(snooze, reject), errors.New(snooze.Error()), terse{os.ErrClosed}, msg.Snooze(-time.Hour),
	}
	enqueue(t, db, 0, 1, 2, 3, 4, 5, 6, 7)
	same(t, db.Work(background, "t", func(_ context.Context, job msg.Message) (any, error) {
		return nil, endings[job.Value.(int64)]
	}, msg.Options{Commit: record, Max: 8}), nil)
	same(t, column(t, db, "SELECT state || ' ' || attempts || ifnull(' ' || reason, '') FROM msg_jobs ORDER BY value"), []any{
		"delayed 0", "delayed 0", "delayed 0", "dead 1 failed: never", "dead 1 the job is snoozed for 1h0m0s\nnever",
		"delayed 1 the job is snoozed for 1h0m0s", "delayed 1 failed: file already closed", "ready 0",
	})
	same(t, len(column(t, db, "SELECT * FROM done")), 0)
}

func TestALockedSchemaChangesNoEnding(t *testing.T) {
	db := openWith(t, "&cache=shared")
	for state, ending := range map[string]error{
		"dead 1 never": msg.Reject(errors.New("never")), "delayed 0 ": msg.Snooze(time.Hour),
		`delayed 1 a\0b`: errors.New("a\x00b"),
	} {
		enqueue(t, db, 1)
		committed := make(chan error, 1)
		same(t, db.Work(background, "t", func(context.Context, msg.Message) (any, error) {
			migration, _ := db.Begin()
			_, err := migration.Exec("DROP TABLE done; CREATE TABLE done(value)")
			time.AfterFunc(300*time.Millisecond, func() { committed <- errors.Join(err, migration.Commit()) })
			return nil, ending
		}, msg.Options{Commit: record, Max: 1}), nil)
		same(t, <-committed, nil)
		same(t, column(t, db, "SELECT format('%s %d %s', state, attempts, reason) FROM msg_jobs"), []any{state})
		column(t, db, "DELETE FROM msg_jobs")
	}
}

func TestOnlyTheContextOfWithClaimEndsWithTheClaim(t *testing.T) {
	for loss, cause := range map[string]error{
		"SELECT msg_cancel(?)": msg.ErrCancelled, "DELETE FROM msg_locks WHERE id = ?": msg.ErrClaimLost,
	} {
		db := open(t)
		enqueue(t, db, 1)
		var got []error
		same(t, db.Work(background, "t", func(ctx context.Context, job msg.Message) (any, error) {
			claim := msg.WithClaim(ctx)
			time.Sleep(300 * time.Millisecond) // The worker asks for the claim's state meanwhile.
			before := claim.Err()
			_, err := db.Exec(loss, job.ID)
			<-claim.Done()
			got = []error{before, err, ctx.Err(), context.Cause(claim), context.Cause(msg.WithClaim(ctx))}
			return nil, nil
		}, msg.Options{Commit: record, Max: 1, Timeout: time.Minute, Lease: time.Hour}), nil)
		same(t, got, []error{nil, nil, nil, cause, cause})
		same(t, len(column(t, db, "SELECT * FROM done")), 0)
	}
	same(t, msg.WithClaim(background), background)
}

func TestTheTextOfADurationIsADelay(t *testing.T) {
	db := open(t)
	delay := time.Hour + 1500*time.Millisecond + time.Microsecond
	before := time.Now()
	column(t, db, "INSERT INTO msg_jobs(topic, delay_ms) VALUES ('t', ?)", delay.Round(time.Millisecond).String())
	due := time.UnixMilli(column(t, db, "SELECT deliver_at FROM msg_jobs")[0].(int64))
	same(t, due.Sub(before).Round(10*time.Minute), time.Hour)
}

func TestAnotherDriverNamedSQLiteIsLoggedOnce(t *testing.T) {
	logged := captureLog(t)
	open(t)
	same(t, len(logged()), 0)
	sql.Register("sqlite", struct{ driver.Driver }{})
	open(t)
	open(t)
	same(t, []any{len(logged()), strings.Contains(logged()[0], "Two copies of SQLite")}, []any{1, true})
}

func TestStoppingFinishesTheJobAndTakesNoOther(t *testing.T) {
	db := open(t)
	enqueue(t, db, "first", "second")
	ctx, stop := context.WithCancel(background)
	handler := func(ctx context.Context, job msg.Message) (any, error) {
		stop()
		time.Sleep(time.Second) // The wake comes from another goroutine.
		_, err := db.ExecContext(ctx, "INSERT INTO done VALUES ('by the pool')")
		return job.Value, err
	}
	same(t, db.Work(ctx, "t", handler, msg.Options{Commit: record}), nil)
	same(t, db.Work(ctx, "t", handler, msg.Options{Commit: record}), nil)
	same(t, column(t, db, "SELECT * FROM done"), []any{"by the pool", "first"})
	same(t, column(t, db, "SELECT value || attempts FROM msg_jobs"), []any{"second0"})
}

func TestAResponderAnswersAndStopsWhileIdle(t *testing.T) {
	db := open(t)
	ctx, stop := context.WithCancel(background)
	defer stop()
	ended := make(chan error)
	go func() {
		ended <- db.Serve(ctx, "price", func(_ context.Context, call msg.Message) (any, error) {
			if call.Text() != "tea" {
				return nil, msg.Reject(errors.New("sold out"))
			}
			return 120, nil
		}, msg.Options{})
	}()
	same(t, column(t, db, "SELECT msg_call('price', 'tea', '1m')"), []any{int64(120)})
	err := db.QueryRow("SELECT msg_call('price', 'milk', '1m')").Scan(new(any))
	same(t, fmt.Sprint(err), "msg: REMOTE: the handler of 'price' failed: sold out")
	stop()
	same(t, <-ended, nil)
}

func TestASubscriberGetsTheFieldsOfItsEvent(t *testing.T) {
	db := open(t)
	column(t, db, "INSERT INTO msg_subscriptions(name, topic) VALUES ('t', 'order.*')")
	event := column(t, db, `SELECT msg_send('order.placed', 'tea', '{"msg": "m", "map": {"a":1}}')`)[0]
	var got msg.Message
	same(t, db.Work(background, "t", func(_ context.Context, job msg.Message) (any, error) {
		got = job
		return nil, nil
	}, msg.Options{Idle: time.Second, Lease: time.Minute}), nil)
	same(t, []any{len(got.ID), got.Topic, got.Sender != "", got.Msg, strings.Contains(got.Map, `"a":1`), got.Attempts},
		[]any{24, "t", true, "m", true, 1})
	same(t, []any{got.EventID, got.EventTopic}, []any{event, "order.placed"})
}

func TestAListenerLosesNothingToTimeoutsOrToARecyclingPool(t *testing.T) {
	db := open(t)
	db.SetConnMaxLifetime(time.Millisecond)
	listener, err := db.Listen("a.*", "b")
	same(t, err, nil)
	const count = 400
	failed := make(chan error, 1)
	go func() {
		var err error
		for i := 0; i < count && err == nil; i++ {
			_, err = db.Exec("SELECT msg_send(?, ?, '{\"ttl_ms\": \"1h\"}')", []string{"a.x", "b"}[i%2], i)
		}
		failed <- err
	}()
	seen := map[any]bool{}
	for len(seen) < count {
		ctx, cancel := context.WithTimeout(background, 2*time.Millisecond)
		event, err := listener.Next(ctx)
		cancel()
		if !errors.Is(err, context.DeadlineExceeded) {
			same(t, []any{err, seen[event.Value]}, []any{nil, false})
			seen[event.Value] = true
		}
	}
	same(t, <-failed, nil)
	time.AfterFunc(100*time.Millisecond, func() { failed <- listener.Close() })
	_, err = listener.Next(background)
	same(t, []any{err, <-failed, listener.Close()}, []any{msg.ErrClosed, nil, nil})
}

func TestMistakesAreReported(t *testing.T) {
	err := open(t).Work(background, "t", nil, msg.Options{Commit: "DELETE FROM missing"})
	same(t, strings.Contains(fmt.Sprint(err), "no such table: missing"), true)
	t.Setenv("MSG_TARGET", "local")
	memory, err := msg.Open("sqlite3", ":memory:")
	same(t, err, nil)
	defer memory.Close()
	_, err = memory.Listen("t")
	same(t, strings.Contains(fmt.Sprint(err), "needs its own connection"), true)
}
