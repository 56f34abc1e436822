// Publishes each line of standard input to the JetStream stream "purchases" at one of the nodes in $NATS, and creates
// that stream if it is missing.
package main

import (
	"bufio"
	"context"
	"crypto/sha256"
	"fmt"
	"log"
	"os"
	"time"

	"github.com/nats-io/nats.go"
	"github.com/nats-io/nats.go/jetstream"
)

const (
	// The stream's name is also its subject.
	stream   = "purchases"
	attempts = 10
)

func main() {
	log.SetFlags(0)
	if os.Getenv("NATS") == "" {
		log.Fatal("set NATS to the nodes' addresses, with commas")
	}
	if err := submit(context.Background()); err != nil {
		log.Fatal(err)
	}
}

func submit(ctx context.Context) error {
	connection, err := nats.Connect(os.Getenv("NATS"))
	if err != nil {
		return err
	}
	defer connection.Close()
	js, err := jetstream.New(connection, jetstream.WithDefaultTimeout(20*time.Second))
	if err != nil {
		return err
	}
	config := jetstream.StreamConfig{Name: stream, Subjects: []string{stream}, Duplicates: 10 * time.Minute}
	if _, err := js.CreateOrUpdateStream(ctx, config); err != nil {
		return err
	}

	lines := bufio.NewScanner(os.Stdin)
	for lines.Scan() {
		ack, err := publish(ctx, js, lines.Bytes())
		if err != nil {
			return err
		}
		if ack.Duplicate {
			log.Printf("duplicate %s", lines.Bytes())
		} else {
			log.Printf("stored    %s", lines.Bytes())
		}
	}
	return lines.Err()
}

// publish sends the order again after an error. The same order always gets the same id, so it is stored only once.
func publish(ctx context.Context, js jetstream.JetStream, order []byte) (*jetstream.PubAck, error) {
	id := jetstream.WithMsgID(fmt.Sprintf("%x", sha256.Sum256(order)))
	for attempt := 1; ; attempt++ {
		ack, err := js.Publish(ctx, stream, order, id)
		if err == nil || attempt == attempts {
			return ack, err
		}
		log.Printf("%v; trying again", err)
		time.Sleep(time.Second)
	}
}
