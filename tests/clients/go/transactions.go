// The check of transactions, and the part of franz-go in it.

package main

import (
	"context"
	"errors"
	"fmt"
	"time"

	"github.com/twmb/franz-go/pkg/kgo"
)

// transactor is a Client with transactions. The topic's name is also the transactional id and the group's name.
type transactor interface {
	// transact commits the record "first", aborts "aborted" and commits "last". The group's offset ends at 1.
	transact(ctx context.Context, topic string) error
	// readCommitted returns the offset and the value of the first committed records.
	readCommitted(ctx context.Context, topic string, count int) ([]string, error)
	groupOffset(ctx context.Context, topic string) (int64, error)
}

// A client that stopped matching the interface would lose its check silently.
var _, _ transactor = (*franz)(nil), (*saramaClient)(nil)

// transactions expects "last" at offset 4, because the end of each transaction takes an offset.
func (m matrix) transactions(t transactor) (int, error) {
	topic := topicName(m.name, "transactions")
	if err := m.create(topic, 1, nil); err != nil {
		return 0, err
	}
	ctx, cancel := context.WithTimeout(m.ctx, 60*time.Second)
	defer cancel()
	if err := t.transact(ctx, topic); err != nil {
		return 0, err
	}

	read, err := t.readCommitted(ctx, topic, 2)
	if err := errors.Join(err, expect("committed records", read, []string{"0 first", "4 last"})); err != nil {
		return 0, err
	}
	err = eventually(func() error {
		offset, err := t.groupOffset(ctx, topic)
		return errors.Join(err, expect("the group's offset", offset, int64(1)))
	})
	return 3, errors.Join(err, m.client.Delete(ctx, topic))
}

// transact reads the first record twice, because the abort takes the group back to it. franz-go commits offsets in a
// transaction only as a member of their group.
func (f *franz) transact(ctx context.Context, topic string) error {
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

func (f *franz) readCommitted(ctx context.Context, topic string, count int) ([]string, error) {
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

func (f *franz) groupOffset(ctx context.Context, topic string) (int64, error) {
	offsets, err := f.admin.FetchOffsets(ctx, topic)
	offset, _ := offsets.Lookup(topic, 0)
	return offset.At, err
}
