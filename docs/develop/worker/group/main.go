// Works on the records of the topic "orders" at the nodes in $BROKERS, as a member of the group "invoicing". It commits
// a batch after its work is done, and hands records that fail to the queue "billing", which retries them.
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
	"github.com/segmentio/kafka-go"
)

const (
	batchSize = 100
	// How long a batch waits for more records after its first.
	linger = 100 * time.Millisecond
)

var (
	left = flag.Int("n", -1, "stop after this many records")
	rate = flag.Int("rate", 100, "records a second, at most")
)

func main() {
	log.SetFlags(0)
	flag.Parse()
	if os.Getenv("BROKERS") == "" || *rate < 1 {
		log.Fatal("set BROKERS to the nodes' addresses, with commas, and -rate to 1 or more")
	}
	ctx, stop := signal.NotifyContext(context.Background(), os.Interrupt, syscall.SIGTERM)
	defer stop()

	// After an error the worker ends, and its supervisor starts it again at the last commit.
	if err := work(ctx, strings.Split(os.Getenv("BROKERS"), ",")); err != nil && ctx.Err() == nil {
		log.Fatal(err)
	}
}

func work(ctx context.Context, brokers []string) error {
	config := kafka.ReaderConfig{Brokers: brokers, Topic: "orders", GroupID: "invoicing", MaxWait: time.Second}
	reader := kafka.NewReader(config)
	defer reader.Close()
	// Without RequiredAcks, kafka-go's writer waits for no acknowledgement.
	retries := &kafka.Writer{
		Addr: kafka.TCP(brokers...), Topic: "billing", RequiredAcks: kafka.RequireAll, BatchTimeout: time.Millisecond,
	}
	defer retries.Close()
	turns := time.Tick(time.Second / time.Duration(*rate))

	for *left != 0 {
		batch, err := fetch(ctx, reader)
		if err != nil {
			return err
		}
		var failed []kafka.Message
		for _, record := range batch {
			<-turns
			if !handle(record) {
				failed = append(failed, kafka.Message{Key: record.Key, Value: record.Value, Headers: record.Headers})
			}
		}

		// A signal does not interrupt these two. The commit comes last, so that a crash loses no record.
		if err := retries.WriteMessages(context.WithoutCancel(ctx), failed...); err != nil {
			return err
		}
		if err := reader.CommitMessages(context.WithoutCancel(ctx), batch...); err != nil {
			return err
		}
	}
	return nil
}

// fetch waits for a record, and returns it with those that follow within `linger`. It commits nothing.
func fetch(ctx context.Context, reader *kafka.Reader) ([]kafka.Message, error) {
	first, err := reader.FetchMessage(ctx)
	if err != nil {
		return nil, err
	}
	batch := []kafka.Message{first}

	ctx, cancel := context.WithTimeout(ctx, linger)
	defer cancel()
	for len(batch) < batchSize && len(batch) != *left {
		record, err := reader.FetchMessage(ctx)
		if errors.Is(err, context.DeadlineExceeded) {
			break
		}
		if err != nil {
			return nil, err
		}
		batch = append(batch, record)
	}
	*left -= len(batch)
	return batch, nil
}

// handle reports whether the record's work is done.
func handle(record kafka.Message) bool {
	var trace []byte
	for _, header := range record.Headers {
		if header.Key == "traceparent" {
			trace = header.Value
		}
	}

	if err := invoice.Write(record.Value); err != nil {
		log.Printf("queue %s trace=%s: %v", record.Value, trace, err)
		return false
	}
	log.Printf("done  %s trace=%s", record.Value, trace)
	return true
}
