// A consumer for python/deleted.py: `clients offsets kafka-go|franz-go|sarama TOPIC`. Prints the offset of each record
// of partition 0, from its start and until it is killed. Any error ends the program.

package main

import (
	"context"
	"fmt"

	"github.com/IBM/sarama"
	"github.com/segmentio/kafka-go"
	"github.com/twmb/franz-go/pkg/kgo"
)

func offsetsCommand(client, topic string) {
	printers := map[string]func(string) error{
		"kafka-go": printKafkaGoOffsets, "franz-go": printFranzOffsets, "sarama": printSaramaOffsets,
	}
	fail(printers[client](topic).Error())
}

func printKafkaGoOffsets(topic string) error {
	reader := kafka.NewReader(kafka.ReaderConfig{Brokers: bootstrap, Topic: topic})
	for {
		message, err := reader.ReadMessage(context.Background())
		if err != nil {
			return err
		}
		fmt.Println(message.Offset)
	}
}

func printFranzOffsets(topic string) error {
	client, err := newKgo(kgo.ConsumeTopics(topic))
	if err != nil {
		return err
	}
	for {
		fetches := client.PollFetches(context.Background())
		if err := fetches.Err(); err != nil {
			return err
		}
		fetches.EachRecord(func(record *kgo.Record) { fmt.Println(record.Offset) })
	}
}

func printSaramaOffsets(topic string) error {
	consumer, err := sarama.NewConsumer(bootstrap, saramaConfig())
	if err != nil {
		return err
	}
	partition, err := consumer.ConsumePartition(topic, 0, sarama.OffsetOldest)
	if err != nil {
		return err
	}
	for {
		select {
		case message := <-partition.Messages():
			fmt.Println(message.Offset)
		case failure := <-partition.Errors():
			return failure
		}
	}
}
