// NATS and Flotilla. JetStream: one stream with a file store for each queue. Core: a publisher and a subscriber of one
// subject, at two neighbours in --urls.

package main

import (
	"context"
	"fmt"
	"time"

	"github.com/nats-io/nats.go"
	"github.com/nats-io/nats.go/jetstream"
)

const natsPatience = 30 * time.Second

type natsQueue struct {
	connection *nats.Conn
	stream     jetstream.JetStream
	subject    string
}

type natsConfirmation struct{ future jetstream.PubAckFuture }

func (c natsConfirmation) Wait() error {
	select {
	case <-c.future.Ok():
		return nil
	case err := <-c.future.Err():
		return err
	case <-time.After(natsPatience):
		return fmt.Errorf("no confirmation in %v", natsPatience)
	}
}

func openNats(o options, number int) (Queue, error) {
	connection, err := nats.Connect(o.urls[number%len(o.urls)])
	if err != nil {
		return nil, err
	}
	js, err := jetstream.New(connection, jetstream.WithPublishAsyncMaxPending(o.window+1))
	if err != nil {
		return nil, err
	}
	ctx, cancel := context.WithTimeout(context.Background(), natsPatience)
	defer cancel()
	name := queueName(number)
	config := jetstream.StreamConfig{Name: name, Subjects: []string{name}, Storage: jetstream.FileStorage, Replicas: o.replicas}
	if _, err = js.CreateStream(ctx, config); err != nil {
		return nil, err
	}
	return &natsQueue{connection, js, name}, nil
}

func (q *natsQueue) Publish(body []byte) (Confirmation, error) {
	future, err := q.stream.PublishAsync(q.subject, body)
	return natsConfirmation{future}, err
}

func (q *natsQueue) Close() {
	q.stream.DeleteStream(context.Background(), q.subject)
	q.connection.Close()
}

// natsSubject is also the confirmation of each of its messages, since they arrive in order.
type natsSubject struct {
	publisher, subscriber *nats.Conn
	subscription          *nats.Subscription
}

func openSubject(o options, number int) (Queue, error) {
	publisher, err := nats.Connect(o.urls[number%len(o.urls)])
	if err != nil {
		return nil, err
	}
	subscriber, err := nats.Connect(o.urls[(number+1)%len(o.urls)])
	if err != nil {
		return nil, err
	}
	subscription, err := subscriber.SubscribeSync(queueName(number))
	if err != nil {
		return nil, err
	}

	// Messages are lost until the publisher's node knows of the subscription, so empty ones go first.
	for end := time.Now().Add(natsPatience); time.Now().Before(end); {
		if err = publisher.Publish(subscription.Subject, nil); err != nil {
			break
		}
		if _, err = subscription.NextMsg(100 * time.Millisecond); err != nats.ErrTimeout {
			break
		}
	}
	return &natsSubject{publisher, subscriber, subscription}, err
}

func (s *natsSubject) Publish(body []byte) (Confirmation, error) {
	return s, s.publisher.Publish(s.subscription.Subject, body)
}

func (s *natsSubject) Wait() error {
	for {
		message, err := s.subscription.NextMsg(natsPatience)
		if err != nil || len(message.Data) > 0 {
			return err
		}
	}
}

func (s *natsSubject) Close() {
	s.publisher.Close()
	s.subscriber.Close()
}
