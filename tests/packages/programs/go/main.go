// Place orders and ship them with go-sqlite3 and its connection pool. Run: go run . PATH/TO/msg.so
package main

import (
	"database/sql"
	"errors"
	"fmt"
	"log"
	"os"

	"github.com/mattn/go-sqlite3"
)

// placeOrder writes an order and its job in one transaction, and ends that with finish.
func placeOrder(db *sql.DB, item string, finish func(*sql.Tx) error) error {
	tx, err := db.Begin()
	if err != nil {
		return err
	}
	defer tx.Rollback()
	if _, err := tx.Exec("INSERT INTO orders VALUES (?)", item); err != nil {
		return err
	}
	if _, err := tx.Exec("INSERT INTO msg_jobs(topic, value) VALUES ('orders.new', ?)", item); err != nil {
		return err
	}
	return finish(tx)
}

// shipOne handles one job. It returns sql.ErrNoRows when the queue is empty.
func shipOne(db *sql.DB) error {
	var id, token, item string
	err := db.QueryRow("SELECT id, token, value FROM msg_claim('orders.new')").Scan(&id, &token, &item)
	if err != nil {
		return err
	}
	// The transaction may get another connection than the claim did. The token works on any.
	tx, err := db.Begin()
	if err != nil {
		return err
	}
	defer tx.Rollback()
	if _, err := tx.Exec("INSERT INTO shipments VALUES (?)", item); err != nil {
		return err
	}
	if _, err := tx.Exec("INSERT INTO msg_acks(id, token) VALUES (?, ?)", id, token); err != nil {
		return err
	}
	fmt.Println("shipped", item)
	return tx.Commit()
}

func check(err error) {
	if err != nil {
		log.Fatal(err)
	}
}

func main() {
	if len(os.Args) != 2 {
		log.Fatal("usage: orders PATH/TO/msg.so")
	}
	sql.Register("sqlite3_msg", &sqlite3.SQLiteDriver{
		Extensions: []string{os.Args[1]},
		// One sender_id makes all connections of the pool one node.
		ConnectHook: func(conn *sqlite3.SQLiteConn) error {
			_, err := conn.Exec(`SELECT msg_open(NULL, '{"sender_id": "shop"}')`, nil)
			return err
		},
	})
	db, err := sql.Open("sqlite3_msg", "shop.db")
	check(err)
	defer db.Close()
	_, err = db.Exec(`CREATE TABLE IF NOT EXISTS orders(item TEXT);
		CREATE TABLE IF NOT EXISTS shipments(item TEXT)`)
	check(err)

	check(placeOrder(db, "tea", (*sql.Tx).Commit))
	check(placeOrder(db, "milk", (*sql.Tx).Commit))
	check(placeOrder(db, "coffee", (*sql.Tx).Rollback)) // This undoes the order and its job.

	const workers = 4
	results := make(chan error)
	for range workers {
		go func() {
			var err error
			for err == nil {
				err = shipOne(db)
			}
			results <- err
		}()
	}
	for range workers {
		if err := <-results; !errors.Is(err, sql.ErrNoRows) {
			log.Fatal(err)
		}
	}
}
