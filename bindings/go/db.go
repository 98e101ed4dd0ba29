// Package sqlitemsg compiles sqlite-msg into a program that uses go-sqlite3.
//
// It runs workers, responders and listeners. Sends and calls are SQL on the program's own connections.
package sqlitemsg

/*
#cgo pkg-config: sqlite-msg

// go-sqlite3 defines the first function, and does not install its header.
int sqlite3_auto_extension(void (*entry)(void));
int sqlite3_msg_init(void *db, char **error, const void *api);

static int register_msg(void) {
  return sqlite3_auto_extension((void (*)(void))sqlite3_msg_init);
}
*/
import "C"

import (
	"context"
	"database/sql"
	"database/sql/driver"
	"fmt"
	"io"
	"log/slog"
	"sync"

	"github.com/mattn/go-sqlite3"
)

// Register adds the extension to every connection that the process opens from now on. Open calls it.
func Register() error {
	if code := C.register_msg(); code != 0 {
		return fmt.Errorf("sqlitemsg: cannot register the extension: %w", sqlite3.ErrNo(code))
	}
	warnOfSecondCopy()
	return nil
}

var secondCopyWarning sync.Once

// modernc.org/sqlite and its forks register the driver "sqlite". sql.Open does not connect, so this opens no file.
func warnOfSecondCopy() {
	other, err := sql.Open("sqlite", "")
	if err != nil {
		return
	}
	defer other.Close()
	if _, isSameCopy := other.Driver().(*sqlite3.SQLiteDriver); !isSameCopy {
		secondCopyWarning.Do(func() {
			slog.Warn("sqlitemsg: the program also has the driver 'sqlite', such as modernc.org/sqlite. " +
				"Two copies of SQLite lose committed rows if both open one file, so open the queue's file only with go-sqlite3")
		})
	}
}

// DB is a connection pool that can also open the connections of workers and listeners.
// Those do not belong to the pool, so its limits and its Close do not affect them.
type DB struct {
	*sql.DB
	dataSourceName string
}

// Open registers the extension and calls sql.Open. The driver is "sqlite3", or the name of another SQLiteDriver.
func Open(driverName, dataSourceName string) (*DB, error) {
	if err := Register(); err != nil {
		return nil, err
	}
	pool, err := sql.Open(driverName, dataSourceName)
	if err != nil {
		return nil, err
	}
	return &DB{pool, dataSourceName}, nil
}

// connection belongs to one worker or listener.
type connection struct {
	*sqlite3.SQLiteConn
	serial driver.Value // msg_wake knows the connection by this number.
}

// The CASE keeps msg_doctor from running for an ordinary file.
const describeConnection = `SELECT msg_connection_state() ->> 'serial', CASE
	WHEN msg_file('main') ->> 'refusal' IS NULL THEN NULL
	WHEN (SELECT value <> 'mongodb' FROM msg_doctor WHERE item = 'store') THEN msg_file('main') ->> 'refusal' END`

func (db *DB) connect() (*connection, error) {
	opened, err := db.Driver().Open(db.dataSourceName)
	if err != nil {
		return nil, err
	}
	inner, ok := opened.(*sqlite3.SQLiteConn)
	if !ok {
		opened.Close()
		return nil, fmt.Errorf("sqlitemsg: the driver is a %T: give Open the name of a SQLiteDriver", db.Driver())
	}
	c := &connection{SQLiteConn: inner}
	rows, err := c.query(describeConnection)
	if err == nil && rows[0][1] != nil {
		err = fmt.Errorf("sqlitemsg: a worker or listener needs its own connection, but %s: use an ordinary file", rows[0][1])
	}
	if err != nil {
		c.Close()
		return nil, err
	}
	c.serial = rows[0][0]
	return c, nil
}

// query takes no context, because an interrupt can make the driver drop a row that was already received.
func (c *connection) query(statement string, arguments ...driver.Value) ([][]driver.Value, error) {
	rows, err := c.Query(statement, arguments)
	if err != nil {
		return nil, err
	}
	defer rows.Close()
	var all [][]driver.Value
	for {
		row := make([]driver.Value, len(rows.Columns()))
		if err := rows.Next(row); err == io.EOF {
			return all, nil
		} else if err != nil {
			return all, err
		}
		all = append(all, row)
	}
}

// wakeWhenDone ends the connection's wait when ctx ends, unless the result is called first.
func (c *connection) wakeWhenDone(ctx context.Context) func() bool {
	return context.AfterFunc(ctx, func() {
		other, err := (&sqlite3.SQLiteDriver{}).Open(":memory:")
		if err == nil {
			defer other.Close()
			_, err = other.(*sqlite3.SQLiteConn).Exec("SELECT msg_wake(?)", []driver.Value{c.serial})
		}
		if err != nil {
			slog.Error("sqlitemsg: cannot stop a worker or listener", "error", err)
		}
	})
}
