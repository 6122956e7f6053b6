// Usage: client DATABASE. Speaks the protocol of tests/support/connection_process.py.
// A build tag selects the driver, because two of them register the same name.
package main

import (
	"bufio"
	"context"
	"database/sql"
	"encoding/json"
	"log"
	"os"
)

func execute(connection *sql.Conn, statement string) ([][]any, error) {
	result, err := connection.QueryContext(context.Background(), statement)
	if err != nil {
		return nil, err
	}
	defer result.Close()
	columns, err := result.Columns()
	if err != nil {
		return nil, err
	}
	rows := [][]any{}
	for result.Next() {
		row := make([]any, len(columns))
		for n := range row {
			row[n] = new(any)
		}
		if err := result.Scan(row...); err != nil {
			return nil, err
		}
		rows = append(rows, row)
	}
	return rows, result.Err()
}

func check(err error) {
	if err != nil {
		log.Fatal(err)
	}
}

func main() {
	pool, err := sql.Open(sql.Drivers()[0], os.Args[1])
	check(err)
	// Hold one connection, so that the pool cannot hide a failure by reconnecting.
	connection, err := pool.Conn(context.Background())
	check(err)
	output := json.NewEncoder(os.Stdout)
	for input := bufio.NewScanner(os.Stdin); input.Scan(); {
		if rows, err := execute(connection, input.Text()); err != nil {
			check(output.Encode(map[string]any{"error": err.Error()}))
		} else {
			check(output.Encode(map[string]any{"rows": rows}))
		}
	}
	check(connection.Close())
	check(pool.Close())
}
