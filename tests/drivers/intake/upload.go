// This program records uploads with a pure Go driver. Each argument is commit:PATH or rollback:PATH.
package main

import (
	"database/sql"
	"log"
	"os"
	"strings"

	_ "modernc.org/sqlite"
)

func must[T any](value T, err error) T {
	if err != nil {
		log.Fatal(err)
	}
	return value
}

func main() {
	db := must(sql.Open("sqlite", "shop.db?_pragma=busy_timeout(60000)&_txlock=immediate"))
	defer db.Close()
	for _, argument := range os.Args[1:] {
		ending, path, _ := strings.Cut(argument, ":")
		tx := must(db.Begin())
		must(tx.Exec("INSERT INTO uploads VALUES (?)", path))
		must(tx.Exec("INSERT INTO outgoing_jobs(topic, value) VALUES ('uploads', ?)", path))
		must(tx, map[string]func() error{"commit": tx.Commit, "rollback": tx.Rollback}[ending]())
	}
}
