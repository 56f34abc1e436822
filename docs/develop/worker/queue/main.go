// Works on the messages of the queue "billing" at one of the nodes in $AMQP. It acknowledges a message after its work
// is done, and leaves delays, the count of attempts and dead letters to the queue.
package main

import (
	"context"
	"errors"
	"flag"
	"log"
	"os"
	"os/signal"
	"strings"
	"syscall"
	"time"

	"example.com/worker/invoice"
	amqp "github.com/rabbitmq/amqp091-go"
)

const (
	queue = "billing"
	// How many messages the worker may hold without acknowledging them.
	prefetch = 20
)

var left = flag.Int("n", -1, "stop after this many deliveries")

func main() {
	log.SetFlags(0)
	flag.Parse()
	if os.Getenv("AMQP") == "" {
		log.Fatal("set AMQP to the nodes' addresses, with commas")
	}
	nodes := strings.Split(os.Getenv("AMQP"), ",")
	ctx, stop := signal.NotifyContext(context.Background(), os.Interrupt, syscall.SIGTERM)
	defer stop()

	// Every node serves every queue, so after an error the worker takes the next.
	for attempt := 0; ctx.Err() == nil; attempt++ {
		err := consume(ctx, nodes[attempt%len(nodes)])
		if err == nil {
			return
		}
		log.Printf("%v; trying the next node", err)
		time.Sleep(time.Second)
	}
}

// consume returns nil when the worker should stop. The messages that it still holds then return to the queue.
func consume(ctx context.Context, node string) error {
	connection, err := amqp.Dial(node)
	if err != nil {
		return err
	}
	defer connection.Close()
	channel, err := connection.Channel()
	if err != nil {
		return err
	}
	if err := channel.Qos(prefetch, 0, false); err != nil {
		return err
	}
	const autoAck = false
	deliveries, err := channel.Consume(queue, "", autoAck, false, false, false, nil)
	if err != nil {
		return err
	}

	for ; *left != 0; *left-- {
		select {
		case <-ctx.Done():
			return nil
		case delivery, isOpen := <-deliveries:
			if !isOpen {
				return errors.New("the deliveries have ended")
			}
			if err := handle(delivery); err != nil {
				return err
			}
		}
	}
	return nil
}

func handle(delivery amqp.Delivery) error {
	trace, _ := delivery.Headers["traceparent"].(string)
	const multiple, requeue = false, true

	switch err := invoice.Write(delivery.Body); {
	case err == nil:
		log.Printf("done  %s trace=%s", delivery.Body, trace)
		return delivery.Ack(multiple)
	case errors.Is(err, invoice.ErrMalformed):
		log.Printf("dead  %s trace=%s: %v", delivery.Body, trace, err)
		return delivery.Nack(multiple, !requeue)
	default:
		log.Printf("retry %s trace=%s: %v", delivery.Body, trace, err)
		return delivery.Nack(multiple, requeue)
	}
}
