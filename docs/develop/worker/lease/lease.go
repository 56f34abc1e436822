// Package lease lets one of several processes lead at a time, by a key that expires unless its holder renews it.
package lease

import (
	"context"
	"crypto/rand"
	"errors"
	"log"
	"time"

	"github.com/redis/go-redis/v9"
)

const (
	// The others wait this long for a leader that has died. It must outlast a failover of the cluster.
	ttl = 10 * time.Second
	// How often the leader renews the lease, and the others ask for it.
	interval = 2 * time.Second
	// The leader's work is told to stop this long before the lease can end.
	margin = time.Second
)

// Lead calls work whenever this process gains the lease, until ctx ends. Work must return as soon as its context ends.
// A process that stands still learns of that too late, so for a moment two may work.
func Lead(ctx context.Context, client *redis.Client, key string, work func(context.Context)) {
	for {
		token, sent := rand.Text(), time.Now()
		// The client repeats a command after a lost connection. GET shows whether its first attempt has won.
		holder, err := client.Do(ctx, "SET", key, token, "NX", "PX", ttl.Milliseconds(), "GET").Text()
		if errors.Is(err, redis.Nil) || holder == token {
			hold(ctx, client, key, token, sent, work)
			release(client, key, token)
		} else if err != nil && ctx.Err() == nil {
			log.Printf("asking for the lease: %v", err)
		}
		if !sleep(ctx) {
			return
		}
	}
}

// hold renews the lease while work runs, and returns once work has.
func hold(ctx context.Context, client *redis.Client, key, token string, sent time.Time, work func(context.Context)) {
	// The TTL counts from the moment at which the command was sent, since its reply may be late.
	left := func(sent time.Time) time.Duration { return ttl - margin - time.Since(sent) }
	if left(sent) <= 0 {
		return
	}
	term, end := context.WithCancel(ctx)
	defer end()
	// The timer ends the term also while a renewal hangs.
	timer := time.AfterFunc(left(sent), end)
	defer timer.Stop()

	go func() {
		for sleep(term) {
			sent := time.Now()
			switch err := client.Do(term, "SET", key, token, "IFEQ", token, "PX", ttl.Milliseconds()).Err(); {
			case err == nil:
				timer.Reset(left(sent))
			case errors.Is(err, redis.Nil):
				end()
			case term.Err() == nil:
				log.Printf("renewing the lease: %v", err)
			}
		}
	}()
	work(term)
}

// release spares the others the wait for the TTL. A plain DEL could delete the lease of the next leader.
func release(client *redis.Client, key, token string) {
	if err := client.Do(context.Background(), "DELEX", key, "IFEQ", token).Err(); err != nil {
		log.Printf("releasing the lease: %v", err)
	}
}

// sleep waits for one interval, and returns false if ctx ends first.
func sleep(ctx context.Context) bool {
	select {
	case <-ctx.Done():
		return false
	case <-time.After(interval):
		return true
	}
}
