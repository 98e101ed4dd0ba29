// This worker stores the checksum of each uploaded file. Run: go run ./worker PATH/TO/msg.so
package main

import (
	"context"
	"crypto/sha256"
	"database/sql"
	"errors"
	"fmt"
	"log"
	"os"
	"os/signal"
	"syscall"
	"time"

	"github.com/mattn/go-sqlite3"
)

// handle does the slow work first, which may outlast the lease, and then commits its row with the acknowledgement.
func handle(ctx context.Context, conn *sql.Conn, id, token, path string) error {
	content, err := os.ReadFile(path)
	if err != nil {
		return err
	}
	checksum := fmt.Sprintf("%x", sha256.Sum256(content))
	tx, err := conn.BeginTx(ctx, nil)
	if err != nil {
		return err
	}
	defer tx.Rollback()
	if _, err := tx.Exec("INSERT INTO checksums VALUES (?, ?)", path, checksum); err != nil {
		return err
	}
	// This fails if the claim was lost.
	if _, err := tx.Exec("INSERT INTO msg_acks(id, token) VALUES (?, ?)", id, token); err != nil {
		return err
	}
	return tx.Commit()
}

// workOnce waits up to a second for a job and settles it.
func workOnce(ctx context.Context, db *sql.DB) error {
	conn, err := db.Conn(ctx) // Renewal ends when the claim's connection closes, so keep that out of the pool.
	if err != nil {
		return err
	}
	defer conn.Close()
	var id, token string
	var path sql.NullString
	const claim = "SELECT id, token, value FROM msg_claim('uploads', 1, NULL, '1s') WHERE renew = 1"
	if err := conn.QueryRowContext(ctx, claim).Scan(&id, &token, &path); err != nil {
		return err
	}
	// If the job could not be settled, this ends the renewal so that the job returns.
	defer conn.ExecContext(ctx, "SELECT msg_claim_timeout(?, ?, 0)", id, token)
	if failure := handle(ctx, conn, id, token, path.String); failure != nil {
		const retry = "INSERT OR IGNORE INTO msg_acks(id, token, action, error) VALUES (?, ?, 'retry', ?)"
		_, err = conn.ExecContext(ctx, retry, id, token, failure.Error())
	}
	return err
}

func main() {
	if len(os.Args) != 2 {
		log.Fatal("usage: worker PATH/TO/msg.so")
	}
	stopping, _ := signal.NotifyContext(context.Background(), syscall.SIGTERM, os.Interrupt)
	sql.Register("sqlite3_msg", &sqlite3.SQLiteDriver{Extensions: os.Args[1:]})
	// A finished job waits up to an hour for a locked file.
	db, err := sql.Open("sqlite3_msg", "shop.db?_txlock=immediate&_busy_timeout=3600000&_synchronous=FULL")
	if err != nil {
		log.Fatal(err)
	}
	defer db.Close()
	if _, err := db.Exec("CREATE TABLE IF NOT EXISTS checksums(path TEXT, sha256 TEXT)"); err != nil {
		log.Fatal(err)
	}
	for stopping.Err() == nil {
		// The job gets a context of its own, so that a signal lets it finish.
		if err := workOnce(context.Background(), db); err != nil && !errors.Is(err, sql.ErrNoRows) {
			log.Print(err)
			time.Sleep(time.Second)
		}
	}
}
