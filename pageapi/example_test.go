package pageapi_test

import (
	"context"
	"fmt"
	"log"

	"everpage/pageapi"
	"everpage/wal/pg"
)

// The examples read from a node inside the test process; see exampleNode.

// Read the same block at two LSNs.
func ExampleClient_Pages() {
	address, dialer, stop := exampleNode()
	defer stop()

	// With a certificate file: dialer, err := link.Access{TLS: pki.Files{Certificate: "app.pem"}}.Dialer()
	client, err := pageapi.NewClientWith([]string{address}, dialer)
	if err != nil {
		log.Fatal(err)
	}
	defer client.Close()

	rel, err := pg.ParseRel("base/5/16384") // from pg_relation_filepath()
	if err != nil {
		log.Fatal(err)
	}
	fork := pg.RelFork{RelFileLocator: rel, Fork: pg.MainFork}
	page := make(pg.Page, pg.BlockSize)
	for _, at := range []pageapi.Position{{LSN: 0x3000150}, {}} { // the zero position is the latest LSN of main
		lsn, err := client.Pages(context.Background(), at, fork, []pg.BlockNumber{0}, page)
		if err != nil {
			log.Fatal(err)
		}
		fmt.Printf("at %s the page was last changed at %s\n", lsn, page.LSN())
	}
	// Output:
	// at 0/3000150 the page was last changed at 0/3000100
	// at 0/3000300 the page was last changed at 0/3000200
}

// Resolve a restore point once, so that all later calls read the same branch and LSN.
func ExampleClient_Resolve() {
	address, dialer, stop := exampleNode()
	defer stop()
	client, err := pageapi.NewClientWith([]string{address}, dialer)
	if err != nil {
		log.Fatal(err)
	}
	defer client.Close()

	ctx := context.Background()
	target, err := client.Resolve(ctx, pageapi.Target{Name: "before-migration"})
	if err != nil {
		log.Fatal(err)
	}
	at := pageapi.Position{Branch: target.Branch, LSN: target.LSN}
	fork := pg.RelFork{Spc: pg.DefaultTablespace, DB: 5, Rel: 16384}
	blocks, _, err := client.RelSize(ctx, at, fork)
	if err != nil {
		log.Fatal(err)
	}
	fmt.Printf("%d blocks at %s of lineage %d\n", blocks, at.LSN, at.Branch)
	// Output: 2 blocks at 0/3000180 of lineage 1
}

// Tell a block that does not exist from history that is no longer retained.
func ExampleCodeOf() {
	address, dialer, stop := exampleNode()
	defer stop()
	client, err := pageapi.NewClientWith([]string{address}, dialer)
	if err != nil {
		log.Fatal(err)
	}
	defer client.Close()

	fork := pg.RelFork{Spc: pg.DefaultTablespace, DB: 5, Rel: 16384}
	batch := []pageapi.Request{
		{Rel: fork, Blocks: []pg.BlockNumber{1}, Dst: make([]byte, pg.BlockSize)},
		{Rel: fork, Blocks: []pg.BlockNumber{99}, Dst: make([]byte, pg.BlockSize)},
		{Rel: fork, Blocks: []pg.BlockNumber{1}, Dst: make([]byte, pg.BlockSize), At: pageapi.Position{LSN: 0x1000000}},
	}
	client.GetPages(context.Background(), batch)
	for _, r := range batch {
		switch pageapi.CodeOf(r.Err) {
		case pageapi.OK:
			fmt.Println("read at", r.LSN)
		case pageapi.NotFound:
			fmt.Println("no such block")
		case pageapi.OutOfWindow:
			fmt.Println("not retained")
		default:
			log.Fatal(r.Err)
		}
	}
	// Output:
	// read at 0/3000300
	// no such block
	// not retained
}
