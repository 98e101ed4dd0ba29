// A shop in one binary. Run "shop serve" in one terminal, and "shop order tea" in another.
package main

import (
	"context"
	"errors"
	"fmt"
	"log"
	"os"
	"os/signal"
	"sync"
	"syscall"
	"time"

	"sqlitemsg"
)

const schema = `
	CREATE TABLE IF NOT EXISTS orders(id INTEGER PRIMARY KEY, item TEXT, cents INTEGER);
	CREATE TABLE IF NOT EXISTS invoices(order_id INTEGER, path TEXT);
	INSERT OR IGNORE INTO msg_subscriptions(name, topic) VALUES ('billing', 'order.placed')`

// order asks for the price, and publishes the event in the transaction that stores the order.
func order(db *sqlitemsg.DB, item string) error {
	var cents int
	if err := db.QueryRow("SELECT msg_call('price', ?, '20s')", item).Scan(&cents); err != nil {
		return err
	}
	tx, err := db.Begin()
	if err != nil {
		return err
	}
	defer tx.Rollback()
	var id int
	err = tx.QueryRow("INSERT INTO orders(item, cents) VALUES (?, ?) RETURNING id", item, cents).Scan(&id)
	if err != nil {
		return err
	}
	if _, err := tx.Exec("INSERT INTO msg_messages(topic, value) VALUES ('order.placed', ?)", id); err != nil {
		return err
	}
	return tx.Commit()
}

// render stands for slow work that takes a context, such as an HTTP request.
func render(ctx context.Context, path string) error {
	if ctx.Err() != nil {
		return context.Cause(ctx)
	}
	return os.WriteFile(path, []byte("Thank you.\n"), 0o644)
}

func bill(ctx context.Context, db *sqlitemsg.DB) error {
	writeInvoice := func(ctx context.Context, job sqlitemsg.Message) (any, error) {
		ctx = sqlitemsg.WithClaim(ctx) // This context ends if the job is cancelled.
		path := "invoice-" + job.Text() + ".txt"
		err := render(ctx, path)
		if errors.Is(err, syscall.ENOSPC) {
			return nil, sqlitemsg.Snooze(time.Minute)
		}
		return path, err
	}
	return db.Work(ctx, "billing", writeInvoice, sqlitemsg.Options{
		Commit: "INSERT INTO invoices(order_id, path) VALUES (:value, :result)",
	})
}

func quote(ctx context.Context, db *sqlitemsg.DB) error {
	return db.Serve(ctx, "price", func(ctx context.Context, call sqlitemsg.Message) (any, error) {
		if call.Text() != "tea" {
			return nil, errors.New("sold out")
		}
		return 120, nil
	}, sqlitemsg.Options{})
}

func watch(ctx context.Context, db *sqlitemsg.DB) error {
	listener, err := db.Listen("order.*")
	if err != nil {
		return err
	}
	defer listener.Close()
	fmt.Println("ready")
	for {
		event, err := listener.Next(ctx)
		if errors.Is(err, context.Canceled) {
			return nil
		} else if err != nil {
			return err
		}
		fmt.Println(event.Topic, event.Text())
	}
}

// keepRunning restarts a part of the shop after an error such as a full disk.
func keepRunning(ctx context.Context, db *sqlitemsg.DB, part func(context.Context, *sqlitemsg.DB) error) {
	for ctx.Err() == nil {
		if err := part(ctx, db); err != nil {
			log.Print("restarting a worker: ", err)
			time.Sleep(time.Second)
		}
	}
}

// serve runs until a signal arrives.
func serve(db *sqlitemsg.DB) {
	ctx, stop := signal.NotifyContext(context.Background(), os.Interrupt, syscall.SIGTERM)
	var workers sync.WaitGroup
	workers.Go(func() { keepRunning(ctx, db, bill) })
	workers.Go(func() { keepRunning(ctx, db, quote) })
	keepRunning(ctx, db, watch)
	stop()
	workers.Wait()
}

func run(arguments []string) error {
	db, err := sqlitemsg.Open("sqlite3", "shop.db?_journal_mode=wal&_txlock=immediate")
	if err != nil {
		return err
	}
	defer db.Close()
	if _, err := db.Exec(schema); err != nil {
		return err
	}
	switch {
	case len(arguments) == 1 && arguments[0] == "serve":
		serve(db)
		return nil
	case len(arguments) == 2 && arguments[0] == "order":
		return order(db, arguments[1])
	}
	return errors.New("usage: shop serve | shop order ITEM")
}

func main() {
	if err := run(os.Args[1:]); err != nil {
		log.Fatal(err)
	}
}
