// nats.go for `run --closing`: the work of by_nats in python/closing.py, and an asynchronous publish.

package main

import (
	"bufio"
	"context"
	"fmt"
	"math/rand/v2"
	"os"
	"slices"

	"github.com/nats-io/nats.go"
	"github.com/nats-io/nats.go/jetstream"
)

func natsLogin(user string) nats.Option {
	if seedFile := os.Getenv("FLOTILLA_NATS_SEED"); seedFile != "" {
		return sure(nats.NkeyOptionFromSeed(seedFile))
	}
	if token := os.Getenv("FLOTILLA_NATS_TOKEN"); token != "" {
		return nats.Token(token)
	}
	return nats.UserInfo(user, os.Getenv("FLOTILLA_PASSWORD"))
}

func closingCommand() {
	user, ctx := os.Getenv("FLOTILLA_USER"), context.Background()
	newID := func() string { return fmt.Sprint(rand.Int64()) }
	options := []nats.Option{natsLogin(user),
		nats.CustomInboxPrefix(os.Getenv("FLOTILLA_INBOX")), nats.Timeout(natsPatience), nats.NoReconnect()}
	if ca := os.Getenv("FLOTILLA_CA"); ca != "" {
		options = append(options, nats.RootCAs(ca))
	}
	client := sure(nats.Connect(os.Getenv("FLOTILLA_NATS"), options...))
	js := sure(jetstream.New(client, jetstream.WithDefaultTimeout(natsPatience)))

	sure(client.Subscribe(user+".ask", func(request *nats.Msg) { done(request.Respond(nil)) }))
	events := sure(client.SubscribeSync(user + ".events.>"))
	stream := sure(js.CreateStream(ctx, jetstream.StreamConfig{Name: user, Subjects: []string{user + ".jobs.*"}}))
	jobs := sure(stream.CreateOrUpdateConsumer(ctx, jetstream.ConsumerConfig{Durable: user}))
	bucket := sure(js.CreateKeyValue(ctx, jetstream.KeyValueConfig{Bucket: user}))
	watcher := sure(bucket.WatchAll(ctx))

	for lines := bufio.NewScanner(os.Stdin); lines.Scan(); fmt.Println("ok") {
		sure(client.Request(user+".ask", nil, natsPatience))
		for range 3 {
			done(client.Publish(user+".events."+newID(), nil))
			sure(events.NextMsg(natsPatience))
			<-sure(js.PublishAsync(user+".jobs."+newID(), nil)).Ok()
			done(sure(jobs.Next()).DoubleAck(ctx))
		}
		sure(sure(stream.OrderedConsumer(ctx, jetstream.OrderedConsumerConfig{})).Next())

		key := newID()
		sure(bucket.Put(ctx, key, []byte("x")))
		for entry := range watcher.Updates() {
			if entry != nil && entry.Key() == key {
				break
			}
		}
		equal("the key is listed", slices.Contains(sure(bucket.Keys(ctx)), key), true)
	}
}
