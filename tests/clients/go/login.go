// The Go clients for `run --login`: each sends one message, and gives what it reads back.

package main

import (
	"context"
	"crypto/tls"
	"crypto/x509"
	"fmt"
	"os"

	"github.com/IBM/sarama"
	amqp "github.com/rabbitmq/amqp091-go"
	"github.com/segmentio/kafka-go"
	saslplain "github.com/segmentio/kafka-go/sasl/plain"
	oldamqp "github.com/streadway/amqp"
	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/sasl"
	"github.com/twmb/franz-go/pkg/sasl/scram"
)

type login struct {
	// name is the client's, and that of its topic or queue.
	name           string
	user, password string
	tls            *tls.Config
}

var hello = []byte("hello")

func loginCommand(name string) {
	roots := x509.NewCertPool()
	roots.AppendCertsFromPEM(must(os.ReadFile(os.Getenv("FLOTILLA_CA"))))
	version := map[string]uint16{"1.2": tls.VersionTLS12, "1.3": tls.VersionTLS13}[os.Getenv("FLOTILLA_TLS")]
	config := &tls.Config{RootCAs: roots, MinVersion: version, MaxVersion: version}

	l := login{name, os.Getenv("FLOTILLA_USER"), os.Getenv("FLOTILLA_PASSWORD"), config}
	clients := map[string]func() []byte{
		"kafka-go": l.kafkaGo, "franz-go": l.franz, "sarama": l.sarama,
		"amqp091-go": l.amqp091, "streadway": l.streadway,
	}
	fmt.Printf("%s\n", clients[name]())
}

// must ends the program with the client's error, if there is one.
func must[T any](value T, err error) T {
	succeed(err)
	return value
}

func succeed(err error) {
	if err != nil {
		fail(err.Error())
	}
}

// kafkaGo logs in by PLAIN, since its SCRAM needs further modules.
func (l login) kafkaGo() []byte {
	dialer := kafka.Dialer{TLS: l.tls, SASLMechanism: saslplain.Mechanism{Username: l.user, Password: l.password}}
	connection := must(dialer.DialLeader(context.Background(), "tcp", bootstrap[0], l.name, 0))
	must(connection.WriteMessages(kafka.Message{Value: hello}))
	return must(connection.ReadMessage(maxMessage)).Value
}

func (l login) franz() []byte {
	auth := scram.Auth{User: l.user, Pass: l.password}
	mechanisms := map[string]sasl.Mechanism{
		"SCRAM-SHA-256": auth.AsSha256Mechanism(), "SCRAM-SHA-512": auth.AsSha512Mechanism(),
	}
	mechanism := mechanisms[os.Getenv("FLOTILLA_MECHANISM")]
	client := must(newKgo(kgo.DialTLSConfig(l.tls), kgo.SASL(mechanism), kgo.ConsumeTopics(l.name)))

	ctx := context.Background()
	succeed(client.Ping(ctx))
	succeed(client.ProduceSync(ctx, &kgo.Record{Topic: l.name, Value: hello}).FirstErr())
	fetches := client.PollFetches(ctx)
	succeed(fetches.Err())
	return fetches.Records()[0].Value
}

// sarama logs in by PLAIN, since it leaves SCRAM to the application.
func (l login) sarama() []byte {
	config := saramaConfig()
	config.Net.TLS.Enable, config.Net.TLS.Config = true, l.tls
	config.Net.SASL.Enable, config.Net.SASL.Mechanism = true, sarama.SASLTypePlaintext
	config.Net.SASL.User, config.Net.SASL.Password = l.user, l.password
	client := must(sarama.NewClient(bootstrap, config))

	producer := must(sarama.NewSyncProducerFromClient(client))
	_, _, err := producer.SendMessage(&sarama.ProducerMessage{Topic: l.name, Value: sarama.ByteEncoder(hello)})
	succeed(err)
	consumer := must(sarama.NewConsumerFromClient(client))
	return must(readWithSarama(context.Background(), consumer, l.name, Place{}, 1))[0].Record.Value
}

func (l login) amqp091() []byte {
	channel := must(must(amqp.DialTLS(os.Getenv("FLOTILLA_AMQP"), l.tls)).Channel())
	must(channel.QueueDeclare(l.name, true, false, false, false, nil))
	succeed(channel.Publish("", l.name, false, false, amqp.Publishing{Body: hello}))
	return (<-must(channel.Consume(l.name, "", true, false, false, false, nil))).Body
}

func (l login) streadway() []byte {
	channel := must(must(oldamqp.DialTLS(os.Getenv("FLOTILLA_AMQP"), l.tls)).Channel())
	must(channel.QueueDeclare(l.name, true, false, false, false, nil))
	succeed(channel.Publish("", l.name, false, false, oldamqp.Publishing{Body: hello}))
	return (<-must(channel.Consume(l.name, "", true, false, false, false, nil))).Body
}
