// Publishes each line of standard input to the queue "billing" at one of the nodes in $AMQP, and ends once the cluster
// has confirmed them all.
package main

import (
	"bufio"
	"context"
	"crypto/rand"
	"crypto/sha256"
	"errors"
	"fmt"
	"log"
	"os"
	"slices"
	"strings"
	"time"

	amqp "github.com/rabbitmq/amqp091-go"
)

const (
	queue     = "billing"
	batchSize = 500
	attempts  = 10
)

func main() {
	log.SetFlags(0)
	if os.Getenv("AMQP") == "" {
		log.Fatal("set AMQP to the nodes' addresses, with commas")
	}
	nodes := strings.Split(os.Getenv("AMQP"), ",")

	var messages []amqp.Publishing
	lines := bufio.NewScanner(os.Stdin)
	for lines.Scan() {
		messages = append(messages, message([]byte(lines.Text())))
	}
	if err := lines.Err(); err != nil {
		log.Fatal(err)
	}

	// A batch that fails is sent again whole, to the next node. The queue drops the messages that it already has.
	batches := slices.Collect(slices.Chunk(messages, batchSize))
	for attempt := 0; ; attempt++ {
		sent, err := publish(nodes[attempt%len(nodes)], batches)
		if err == nil {
			break
		}
		if attempt+1 == attempts {
			log.Fatal(err)
		}
		log.Printf("%v; trying the next node", err)
		batches = batches[sent:]
		time.Sleep(time.Second)
	}
	log.Printf("%d messages confirmed", len(messages))
}

func message(body []byte) amqp.Publishing {
	trace := make([]byte, 24)
	rand.Read(trace)
	return amqp.Publishing{
		Body:         body,
		DeliveryMode: amqp.Persistent,
		// The same order always gets the same id, by which the queue recognises a repeat.
		MessageId: fmt.Sprintf("%x", sha256.Sum256(body))[:32],
		// A service passes on the trace of the request that it is serving.
		Headers: amqp.Table{"traceparent": fmt.Sprintf("00-%x-%x-01", trace[:16], trace[16:])},
	}
}

// publish returns the number of batches that the cluster has confirmed.
func publish(node string, batches [][]amqp.Publishing) (int, error) {
	connection, err := amqp.Dial(node)
	if err != nil {
		return 0, err
	}
	defer connection.Close()
	channel, err := connection.Channel()
	if err != nil {
		return 0, err
	}
	if err := channel.Confirm(false); err != nil {
		return 0, err
	}

	returned := channel.NotifyReturn(make(chan amqp.Return, batchSize))
	for sent, batch := range batches {
		if err := publishBatch(channel, batch); err != nil {
			return sent, err
		}
		// A message that reaches no queue is confirmed too, after it has been returned.
		if len(returned) > 0 {
			return sent, fmt.Errorf("there is no queue %s", queue)
		}
	}
	return len(batches), nil
}

// publishBatch sends all messages before it waits for the first confirm, so that they share their fsyncs.
func publishBatch(channel *amqp.Channel, batch []amqp.Publishing) error {
	ctx, cancel := context.WithTimeout(context.Background(), time.Minute)
	defer cancel()

	var confirms []*amqp.DeferredConfirmation
	for _, message := range batch {
		const mandatory, immediate = true, false
		confirm, err := channel.PublishWithDeferredConfirmWithContext(ctx, "", queue, mandatory, immediate, message)
		if err != nil {
			return err
		}
		confirms = append(confirms, confirm)
	}
	for _, confirm := range confirms {
		if isStored, err := confirm.WaitContext(ctx); !isStored {
			return errors.Join(errors.New("a message was not confirmed"), err)
		}
	}
	return nil
}
