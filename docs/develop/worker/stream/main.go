// Works on the entries of the Redis stream "sales" at one of the nodes in $REDIS, and skips the orders that are done
// already. Of all such workers, the one with the lease also reports the backlog.
package main

import (
	"context"
	"crypto/rand"
	"crypto/sha256"
	"errors"
	"flag"
	"fmt"
	"log"
	"net"
	"os"
	"os/signal"
	"strings"
	"sync"
	"syscall"
	"time"

	"example.com/worker/invoice"
	"example.com/worker/lease"
	"github.com/redis/go-redis/v9"
)

const (
	stream, deadStream = "sales", "sales-dead"
	group              = "invoicers"
	// How long an order is reserved for its worker. The work must take less.
	workTimeout = 30 * time.Second
	// How long a finished order is remembered.
	dedupWindow = time.Hour
	finished    = "done"
)

var retryDelay = flag.Duration("retry", 2*workTimeout, "deliver an unacknowledged entry again after this time")

func main() {
	log.SetFlags(0)
	flag.Parse()
	if os.Getenv("REDIS") == "" {
		log.Fatal("set REDIS to the nodes' addresses, with commas")
	}
	client := redis.NewClient(&redis.Options{Dialer: dialAnyNode})
	defer client.Close()
	ctx, stop := signal.NotifyContext(context.Background(), os.Interrupt, syscall.SIGTERM)
	defer stop()

	var leading sync.WaitGroup
	defer leading.Wait()
	leading.Go(func() {
		lease.Lead(ctx, client, "sales:leader", func(term context.Context) { report(term, client) })
	})

	consumer := rand.Text()
	for ctx.Err() == nil {
		if err := consume(ctx, client, consumer); err != nil && ctx.Err() == nil {
			log.Printf("%v; trying again", err)
			time.Sleep(time.Second)
		}
	}
}

// dialAnyNode connects to the first node that answers, since every node serves every key.
func dialAnyNode(ctx context.Context, network, _ string) (connection net.Conn, err error) {
	dialer := net.Dialer{Timeout: time.Second}
	for node := range strings.SplitSeq(os.Getenv("REDIS"), ",") {
		if connection, err = dialer.DialContext(ctx, network, node); err == nil {
			break
		}
	}
	return connection, err
}

// consume handles one entry: one that has been pending for too long, or else a new one.
func consume(ctx context.Context, client *redis.Client, consumer string) error {
	read, err := client.XReadGroup(ctx, &redis.XReadGroupArgs{
		Group: group, Consumer: consumer, Streams: []string{stream, ">"},
		Count: 1, Claim: *retryDelay, Block: time.Second,
	}).Result()
	if errors.Is(err, redis.Nil) {
		return nil
	} else if err != nil {
		return err
	}
	// A signal does not interrupt the entry in hand.
	return handle(context.WithoutCancel(ctx), client, read[0].Messages[0])
}

// handle reserves the order, works, marks the order as finished, and only then acknowledges the entry.
// An entry that it does not acknowledge is delivered again.
func handle(ctx context.Context, client *redis.Client, entry redis.XMessage) error {
	order, _ := entry.Values["order"].(string)
	key, token := fmt.Sprintf("sales:seen:%x", sha256.Sum256([]byte(order))), rand.Text()

	holder, err := client.SetArgs(ctx, key, token, redis.SetArgs{Mode: "NX", TTL: workTimeout, Get: true}).Result()
	switch {
	case err != nil && !errors.Is(err, redis.Nil):
		return err
	case holder == finished:
		log.Printf("skip  %s", order)
		return client.XAck(ctx, stream, group, entry.ID).Err()
	// The worker meets its own token if the client has repeated the command.
	case err == nil && holder != token:
		// The other worker may yet fail, so this entry stays pending.
		log.Printf("busy  %s", order)
		return nil
	}

	if failure := invoice.Write([]byte(order)); failure != nil {
		if err := client.Do(ctx, "DELEX", key, "IFEQ", token).Err(); err != nil {
			return err
		}
		return reject(ctx, client, entry, failure)
	}
	if err := client.Set(ctx, key, finished, dedupWindow).Err(); err != nil {
		return err
	}
	log.Printf("done  %s", order)
	return client.XAck(ctx, stream, group, entry.ID).Err()
}

// reject leaves a failed entry pending, unless no retry can help.
func reject(ctx context.Context, client *redis.Client, entry redis.XMessage, failure error) error {
	if !errors.Is(failure, invoice.ErrMalformed) {
		log.Printf("retry %s: %v", entry.Values["order"], failure)
		return nil
	}
	if err := client.XAdd(ctx, &redis.XAddArgs{Stream: deadStream, Values: entry.Values}).Err(); err != nil {
		return err
	}
	log.Printf("dead  %s: %v", entry.Values["order"], failure)
	return client.XAck(ctx, stream, group, entry.ID).Err()
}

// report is the leader's work, which you replace.
func report(term context.Context, client *redis.Client) {
	log.Print("leading")
	defer log.Print("no longer leading")
	for {
		select {
		case <-term.Done():
			return
		case <-time.After(10 * time.Minute):
			if pending, err := client.XPending(term, stream, group).Result(); err == nil {
				log.Printf("%d orders are pending", pending.Count)
			}
		}
	}
}
