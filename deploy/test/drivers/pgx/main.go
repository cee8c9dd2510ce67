// Command pgx is a client of TestDriversOutliveASilentMachine. The others are in the directory above.
//
// Each client reads its block of docs/primary.md from the file "settings", and opens one pool. For each line
// of $STATEMENTS it starts a worker, which commits that statement for ever, and prints each result or error.
package main

import (
	"context"
	"fmt"
	"log"
	"os"
	"strings"
	"sync"
	"time"

	"github.com/jackc/pgx/v5/pgxpool"
)

const (
	pause = 200 * time.Millisecond
	// callTimeout is the one that the page suggests.
	callTimeout = 10 * time.Second
)

func main() {
	settings, err := os.ReadFile("settings")
	if err != nil {
		log.Fatal(err)
	}
	pool, err := pgxpool.New(context.Background(), strings.TrimSpace(string(settings)))
	if err != nil {
		log.Fatal(err)
	}
	var workers sync.WaitGroup
	for statement := range strings.Lines(os.Getenv("STATEMENTS")) {
		workers.Go(func() { repeat(pool, statement) })
	}
	workers.Wait()
}

func repeat(pool *pgxpool.Pool, statement string) {
	for {
		result, err := commit(pool, statement)
		if err != nil {
			result = err.Error()
		}
		fmt.Println(result)
		time.Sleep(pause)
	}
}

func commit(pool *pgxpool.Pool, statement string) (string, error) {
	ctx, cancel := context.WithTimeout(context.Background(), callTimeout)
	defer cancel()
	var result string
	err := pool.QueryRow(ctx, statement).Scan(&result)
	return result, err
}
