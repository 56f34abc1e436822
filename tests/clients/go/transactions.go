// Transactions with franz-go, which commits offsets in a transaction only as a member of their group.

package main

import (
	"context"
	"errors"
	"fmt"
	"time"

	"github.com/twmb/franz-go/pkg/kgo"
)

// transactions commits a record, then reads it and writes another twice: the first time it aborts, which takes the
// group back to that record. Each end takes an offset.
func (m matrix) transactions(f *franz) (int, error) {
	topic := topicName(m.name, "transactions")
	if err := m.create(topic, 1, nil); err != nil {
		return 0, err
	}
	ctx, cancel := context.WithTimeout(m.ctx, 60*time.Second)
	defer cancel()
	if err := transact(ctx, topic); err != nil {
		return 0, err
	}

	read, err := readCommitted(ctx, topic, 2)
	if err := errors.Join(err, expect("committed records", read, []string{"0 first", "4 last"})); err != nil {
		return 0, err
	}
	err = eventually(func() error {
		offsets, err := f.admin.FetchOffsets(ctx, topic)
		offset, _ := offsets.Lookup(topic, 0)
		return errors.Join(err, expect("the group's offset", offset.At, int64(1)))
	})
	return 3, errors.Join(err, f.Delete(ctx, topic))
}

func transact(ctx context.Context, topic string) error {
	session, err := kgo.NewGroupTransactSession(
		kgo.SeedBrokers(bootstrap...), kgo.MetadataMinAge(100*time.Millisecond), kgo.FetchMaxWait(200*time.Millisecond),
		kgo.TransactionalID(topic), kgo.DefaultProduceTopic(topic),
		kgo.ConsumerGroup(topic), kgo.ConsumeTopics(topic), kgo.FetchIsolationLevel(kgo.ReadCommitted()),
	)
	if err != nil {
		return err
	}
	defer session.Close()
	for _, value := range []string{"first", "aborted", "last"} {
		if value != "first" {
			if err := session.PollRecords(ctx, 1).Err(); err != nil {
				return fmt.Errorf("read before %s: %w", value, err)
			}
		}
		if err := session.Begin(); err != nil {
			return fmt.Errorf("begin %s: %w", value, err)
		}
		if err := session.ProduceSync(ctx, kgo.StringRecord(value)).FirstErr(); err != nil {
			return fmt.Errorf("produce %s: %w", value, err)
		}
		commits := value != "aborted"
		committed, err := session.End(ctx, kgo.TransactionEndTry(commits))
		if err := errors.Join(err, expect("committed "+value, committed, commits)); err != nil {
			return err
		}
	}
	return nil
}

func readCommitted(ctx context.Context, topic string, count int) ([]string, error) {
	client, err := newKgo(kgo.ConsumeTopics(topic), kgo.FetchIsolationLevel(kgo.ReadCommitted()))
	if err != nil {
		return nil, err
	}
	defer client.Close()
	var read []string
	for len(read) < count {
		fetches := client.PollFetches(ctx)
		if err := fetches.Err(); err != nil {
			return read, err
		}
		for _, record := range fetches.Records() {
			read = append(read, fmt.Sprintf("%d %s", record.Offset, record.Value))
		}
	}
	return read, nil
}
