// Works on the messages of the JetStream stream "purchases" at one of the nodes in $NATS. It acknowledges a message
// after its work is done, and leaves the count of attempts and dead letters to the consumer "invoicers".
package main

import (
	"context"
	"errors"
	"flag"
	"log"
	"os"
	"os/signal"
	"syscall"
	"time"

	"example.com/worker/invoice"
	"github.com/nats-io/nats.go"
	"github.com/nats-io/nats.go/jetstream"
)

const (
	stream     = "purchases"
	retryDelay = 500 * time.Millisecond
)

var consumerConfig = jetstream.ConsumerConfig{
	Durable:    "invoicers",
	AckPolicy:  jetstream.AckExplicitPolicy,
	AckWait:    30 * time.Second,
	MaxDeliver: 3,
	Metadata:   map[string]string{"flotilla.dead.letter.topic": "purchases-dead"},
}

var left = flag.Int("n", -1, "stop after this many deliveries")

func main() {
	log.SetFlags(0)
	flag.Parse()
	if os.Getenv("NATS") == "" {
		log.Fatal("set NATS to the nodes' addresses, with commas")
	}
	ctx, stop := signal.NotifyContext(context.Background(), os.Interrupt, syscall.SIGTERM)
	defer stop()

	if err := work(ctx); err != nil && ctx.Err() == nil {
		log.Fatal(err)
	}
}

func work(ctx context.Context) error {
	// The client moves to another node by itself. By default, it gives up after 60 attempts for each node.
	connection, err := nats.Connect(os.Getenv("NATS"), nats.MaxReconnects(-1))
	if err != nil {
		return err
	}
	defer connection.Close()
	js, err := jetstream.New(connection, jetstream.WithDefaultTimeout(20*time.Second))
	if err != nil {
		return err
	}
	consumer, err := js.CreateOrUpdateConsumer(ctx, stream, consumerConfig)
	if err != nil {
		return err
	}

	for *left != 0 && ctx.Err() == nil {
		message, err := consumer.Next(jetstream.FetchMaxWait(5 * time.Second))
		if err == nil {
			*left--
			err = handle(message)
		}
		// A timeout only means that no message is waiting.
		if err != nil && !errors.Is(err, nats.ErrTimeout) {
			log.Printf("%v; trying again", err)
			time.Sleep(time.Second)
		}
	}
	return connection.Flush()
}

// handle responds to a message after processing it. If the response is lost, the message comes again after AckWait.
func handle(message jetstream.Msg) error {
	switch err := invoice.Write(message.Data()); {
	case err == nil:
		log.Printf("done  %s", message.Data())
		ctx, cancel := context.WithTimeout(context.Background(), 10*time.Second)
		defer cancel()
		return message.DoubleAck(ctx)
	case errors.Is(err, invoice.ErrMalformed):
		log.Printf("dead  %s: %v", message.Data(), err)
		return message.Term()
	default:
		log.Printf("retry %s: %v", message.Data(), err)
		return message.NakWithDelay(retryDelay)
	}
}
