// A member of a group for python/group.py: `clients member kafka-go|franz-go|sarama GROUP TOPIC classic|consumer`.
// Prints what it got and what it has committed, and leaves when its input ends.

package main

import (
	"bufio"
	"context"
	"errors"
	"fmt"
	"io"
	"os"
	"time"

	"github.com/IBM/sarama"
	"github.com/segmentio/kafka-go"
	"github.com/twmb/franz-go/pkg/kgo"
)

const sessionTimeout = 20 * time.Second

func memberCommand(arguments []string) int {
	if len(arguments) != 4 {
		fail(usage)
	}
	ctx, leave := context.WithCancel(context.Background())
	go func() {
		_, _ = io.Copy(io.Discard, os.Stdin)
		leave()
	}()
	member := franzMember
	switch arguments[0] {
	case "kafka-go":
		member = kafkaGoMember
	case "sarama":
		member = saramaMember
	}
	if err := member(ctx, arguments[1], arguments[2], arguments[3]); err != nil {
		fmt.Printf("# %v\n", err)
		return 1
	}
	return 0
}

func franzMember(ctx context.Context, group, topic, protocol string) error {
	if protocol == "consumer" {
		ctx = context.WithValue(ctx, "opt_in_kafka_next_gen_balancer_beta", true)
	}
	client, err := newKgo(kgo.WithContext(context.WithoutCancel(ctx)), kgo.ConsumerGroup(group), kgo.ConsumeTopics(topic),
		kgo.ConsumeResetOffset(kgo.NewOffset().AtStart()), kgo.SessionTimeout(sessionTimeout),
		kgo.HeartbeatInterval(time.Second), kgo.DisableAutoCommit())
	if err != nil {
		return err
	}
	defer client.Close()
	out := bufio.NewWriter(os.Stdout)
	for ctx.Err() == nil {
		polling, done := context.WithTimeout(ctx, 200*time.Millisecond)
		fetches := client.PollFetches(polling)
		done()
		ends := map[int32]int64{}
		fetches.EachRecord(func(record *kgo.Record) {
			fmt.Fprintf(out, "got %d %d\n", record.Partition, record.Offset)
			ends[record.Partition] = record.Offset + 1
		})
		out.Flush()
		if len(ends) == 0 {
			continue
		}
		if err := client.CommitRecords(context.Background(), fetches.Records()...); err != nil {
			fmt.Printf("# %v\n", err) // a rebalance came between: others read it again
			continue
		}
		for partition, end := range ends {
			fmt.Fprintf(out, "committed %d %d\n", partition, end)
		}
		out.Flush()
	}
	return nil
}

func kafkaGoMember(ctx context.Context, group, topic, _ string) error {
	reader := kafka.NewReader(kafka.ReaderConfig{
		Brokers: bootstrap, GroupID: group, Topic: topic, StartOffset: kafka.FirstOffset, MaxWait: 200 * time.Millisecond,
		SessionTimeout: sessionTimeout, RebalanceTimeout: sessionTimeout, HeartbeatInterval: time.Second,
	})
	for {
		message, err := reader.FetchMessage(ctx)
		if errors.Is(err, context.Canceled) {
			return reader.Close()
		}
		if err != nil {
			return err
		}
		fmt.Printf("got %d %d\n", message.Partition, message.Offset)
		if err := reader.CommitMessages(context.Background(), message); err != nil {
			fmt.Printf("# %v\n", err)
			continue
		}
		fmt.Printf("committed %d %d\n", message.Partition, message.Offset+1)
	}
}

func saramaMember(ctx context.Context, group, topic, _ string) error {
	config := saramaConfig()
	config.Consumer.Offsets.Initial = sarama.OffsetOldest
	config.Consumer.Group.Session.Timeout = sessionTimeout
	config.Consumer.Group.Rebalance.Timeout = sessionTimeout
	config.Consumer.Group.Heartbeat.Interval = time.Second
	member, err := sarama.NewConsumerGroup(bootstrap, group, config)
	if err != nil {
		return err
	}
	go func() {
		for err := range member.Errors() {
			fmt.Printf("# %v\n", err)
		}
	}()

	// Consume returns at every rebalance.
	for ctx.Err() == nil {
		if err := member.Consume(ctx, []string{topic}, saramaHandler{}); err != nil && ctx.Err() == nil {
			return err
		}
	}
	return member.Close()
}

type saramaHandler struct{}

func (saramaHandler) Setup(sarama.ConsumerGroupSession) error   { return nil }
func (saramaHandler) Cleanup(sarama.ConsumerGroupSession) error { return nil }

// ConsumeClaim commits whenever it has caught up. Commit has no result: a refusal arrives among the group's errors.
func (saramaHandler) ConsumeClaim(generation sarama.ConsumerGroupSession, claim sarama.ConsumerGroupClaim) error {
	for message := range claim.Messages() {
		fmt.Printf("got %d %d\n", message.Partition, message.Offset)
		generation.MarkMessage(message, "")
		if len(claim.Messages()) == 0 {
			generation.Commit()
			fmt.Printf("committed %d %d\n", message.Partition, message.Offset+1)
		}
	}
	return nil
}
