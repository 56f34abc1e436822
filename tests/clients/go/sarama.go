// IBM/sarama behind Client: an idempotent SyncProducer, a consumer of assigned partitions, transactions, and its
// ClusterAdmin. Sarama's calls take no context, so its own timeouts apply.

package main

import (
	"context"
	"errors"
	"fmt"
	"time"

	"github.com/IBM/sarama"
)

type saramaClient struct {
	client sarama.Client
	admin  sarama.ClusterAdmin
}

func newSarama() (*saramaClient, error) {
	client, err := sarama.NewClient(bootstrap, saramaConfig())
	if err != nil {
		return nil, err
	}
	admin, err := sarama.NewClusterAdminFromClient(client)
	return &saramaClient{client, admin}, err
}

// saramaConfig keeps Sarama's default protocol version. Its metadata requests cannot create a deleted topic again.
func saramaConfig() *sarama.Config {
	config := sarama.NewConfig()
	config.Admin.Timeout = 20 * time.Second
	config.Metadata.AllowAutoTopicCreation = false
	config.Producer.RequiredAcks = sarama.WaitForAll
	config.Producer.Return.Successes = true
	config.Producer.MaxMessageBytes = 4 * maxMessage
	config.Producer.Retry.Max = 100
	config.Consumer.Return.Errors = true
	config.Consumer.MaxWaitTime = 100 * time.Millisecond
	return config
}

func idempotentSaramaConfig() *sarama.Config {
	config := saramaConfig()
	config.Producer.Idempotent = true
	config.Net.MaxOpenRequests = 1
	return config
}

var saramaCodecs = map[string]sarama.CompressionCodec{
	"none": sarama.CompressionNone, "gzip": sarama.CompressionGZIP, "snappy": sarama.CompressionSnappy,
	"lz4": sarama.CompressionLZ4, "zstd": sarama.CompressionZSTD,
}

func (s *saramaClient) Create(_ context.Context, topic string, partitions int, config map[string]string) error {
	entries := map[string]*string{}
	for key, value := range config {
		entries[key] = &value
	}
	detail := &sarama.TopicDetail{
		NumPartitions: int32(partitions), ReplicationFactor: int16(replication), ConfigEntries: entries,
	}
	return s.admin.CreateTopic(topic, detail, false)
}

func (s *saramaClient) Delete(_ context.Context, topic string) error {
	return s.admin.DeleteTopic(topic)
}

func (s *saramaClient) Produce(_ context.Context, topic, codec string, records []Record) ([]Place, error) {
	config := idempotentSaramaConfig()
	config.Producer.Compression = saramaCodecs[codec]
	producer, err := sarama.NewSyncProducer(bootstrap, config)
	if err != nil {
		return nil, err
	}
	defer producer.Close()

	messages := make([]*sarama.ProducerMessage, len(records))
	for i, record := range records {
		messages[i] = saramaMessage(topic, record)
	}
	failures := sendWithSarama(producer, messages)

	places := make([]Place, len(records))
	for i, message := range messages {
		if err := failures[message]; err != nil {
			return nil, err
		}
		places[i] = Place{int(message.Partition), message.Offset}
	}
	return places, nil
}

func saramaMessage(topic string, record Record) *sarama.ProducerMessage {
	message := &sarama.ProducerMessage{
		Topic: topic, Key: sarama.ByteEncoder(record.Key), Timestamp: time.UnixMilli(record.Time),
	}
	if record.Value != nil {
		message.Value = sarama.ByteEncoder(record.Value)
	}
	for _, header := range record.Headers {
		message.Headers = append(message.Headers, sarama.RecordHeader{Key: []byte(header.Key), Value: header.Value})
	}
	return message
}

// sendWithSarama waits for the outcome of all messages, and returns the error of each one that was not acknowledged.
func sendWithSarama(producer sarama.SyncProducer, messages []*sarama.ProducerMessage) map[*sarama.ProducerMessage]error {
	failures := map[*sarama.ProducerMessage]error{}
	err := producer.SendMessages(messages)
	var each sarama.ProducerErrors
	if errors.As(err, &each) {
		for _, failure := range each {
			failures[failure.Msg] = failure.Err
		}
	} else if err != nil {
		for _, message := range messages {
			failures[message] = err
		}
	}
	return failures
}

func (s *saramaClient) Read(ctx context.Context, topic string, starts, ends []int64) ([][]Row, error) {
	consumer, err := sarama.NewConsumer(bootstrap, saramaConfig())
	if err != nil {
		return nil, err
	}
	defer consumer.Close()

	read := make([][]Row, len(ends))
	for partition, end := range ends {
		start := starts[partition]
		read[partition], err = readWithSarama(ctx, consumer, topic, Place{partition, start}, int(end-start))
		if err != nil {
			return nil, fmt.Errorf("partition %d: %w", partition, err)
		}
	}
	return read, nil
}

func readWithSarama(ctx context.Context, consumer sarama.Consumer, topic string, from Place, count int) ([]Row, error) {
	partition, err := consumer.ConsumePartition(topic, int32(from.Partition), from.Offset)
	if err != nil {
		return nil, err
	}
	defer partition.Close()
	ctx, cancel := context.WithTimeout(ctx, 30*time.Second)
	defer cancel()

	var rows []Row
	for len(rows) < count {
		select {
		case message, isOpen := <-partition.Messages():
			if !isOpen {
				return nil, fmt.Errorf("the consumer ended after %d of %d records", len(rows), count)
			}
			record := Record{Key: message.Key, Value: message.Value, Time: message.Timestamp.UnixMilli()}
			for _, header := range message.Headers {
				record.Headers = append(record.Headers, Header{string(header.Key), header.Value})
			}
			rows = append(rows, Row{message.Offset, record})
		case failure := <-partition.Errors():
			return nil, fmt.Errorf("after %d of %d records: %v", len(rows), count, failure)
		case <-ctx.Done():
			return nil, fmt.Errorf("after %d of %d records: %w", len(rows), count, ctx.Err())
		}
	}
	return rows, nil
}

func (s *saramaClient) Offsets(_ context.Context, topic string, partitions int, at int64) ([]int64, error) {
	offsets := make([]int64, partitions)
	for partition := range offsets {
		offset, err := s.client.GetOffset(topic, int32(partition), at)
		if err != nil {
			return nil, err
		}
		offsets[partition] = offset
	}
	return offsets, nil
}

func (s *saramaClient) Topics(context.Context) (map[string]bool, error) {
	listed, err := s.admin.ListTopics()
	topics := map[string]bool{}
	for name := range listed {
		topics[name] = true
	}
	return topics, err
}

func (s *saramaClient) Describe(_ context.Context, topic string) ([]Partition, error) {
	topics, err := s.admin.DescribeTopics([]string{topic})
	if err != nil {
		return nil, err
	}
	if topics[0].Err != sarama.ErrNoError {
		return nil, topics[0].Err
	}

	described := make([]Partition, len(topics[0].Partitions))
	for _, partition := range topics[0].Partitions {
		if partition.Err != sarama.ErrNoError {
			return nil, partition.Err
		}
		described[partition.ID] = Partition{int(partition.Leader), len(partition.Replicas), len(partition.Isr)}
	}
	return described, nil
}

func (s *saramaClient) Brokers(context.Context) (map[int]bool, error) {
	described, _, err := s.admin.DescribeCluster()
	brokers := map[int]bool{}
	for _, broker := range described {
		brokers[int(broker.ID())] = true
	}
	return brokers, err
}

func (s *saramaClient) Config(_ context.Context, topic string) (map[string]string, error) {
	wanted := []*sarama.ConfigResource{{Type: sarama.TopicResource, Name: topic}}
	resources, err := s.admin.DescribeConfigs(wanted, sarama.DescribeConfigsOptions{})
	if err != nil {
		return nil, err
	}
	if len(resources) != 1 {
		return nil, fmt.Errorf("%d resources described, want 1", len(resources))
	}
	if resources[0].ErrorCode != sarama.ErrNoError {
		return nil, resources[0].ErrorCode
	}

	config := map[string]string{}
	for _, entry := range resources[0].Configs {
		config[entry.Name] = entry.Value
	}
	return config, nil
}

func (s *saramaClient) SetConfig(_ context.Context, topic, key, value string) error {
	changes := map[string]sarama.IncrementalAlterConfigsEntry{
		key: {Operation: sarama.IncrementalAlterConfigsOperationSet, Value: &value},
	}
	return s.admin.IncrementalAlterConfig(sarama.TopicResource, topic, changes, false)
}

func (s *saramaClient) AddPartitions(_ context.Context, topic string, total int) error {
	return s.admin.CreatePartitions(topic, int32(total), nil, false)
}

// DeleteRecords asks for the new low watermark separately, because Sarama does not return it.
func (s *saramaClient) DeleteRecords(_ context.Context, topic string, partition int, before int64) (int64, error) {
	if err := s.admin.DeleteRecords(topic, map[int32]int64{int32(partition): before}); err != nil {
		return 0, err
	}
	return s.client.GetOffset(topic, int32(partition), sarama.OffsetOldest)
}

func (s *saramaClient) ErrorCode(err error) int {
	var code sarama.KError
	if errors.As(err, &code) {
		return int(code)
	}
	return 0
}

// transact commits the group's offset with the first transaction.
func (s *saramaClient) transact(_ context.Context, topic string) error {
	config := idempotentSaramaConfig()
	config.Producer.Transaction.ID = topic
	producer, err := sarama.NewSyncProducer(bootstrap, config)
	if err != nil {
		return err
	}
	defer producer.Close()

	for _, value := range []string{"first", "aborted", "last"} {
		if err := producer.BeginTxn(); err != nil {
			return fmt.Errorf("begin %s: %w", value, err)
		}
		message := &sarama.ProducerMessage{Topic: topic, Value: sarama.StringEncoder(value)}
		if _, _, err := producer.SendMessage(message); err != nil {
			return fmt.Errorf("produce %s: %w", value, err)
		}
		if value == "first" {
			offsets := map[string][]*sarama.PartitionOffsetMetadata{topic: {{Partition: 0, Offset: 1, LeaderEpoch: -1}}}
			if err := producer.AddOffsetsToTxn(offsets, topic); err != nil {
				return fmt.Errorf("add offsets: %w", err)
			}
		}

		end := producer.CommitTxn
		if value == "aborted" {
			end = producer.AbortTxn
		}
		if err := end(); err != nil {
			return fmt.Errorf("end %s: %w", value, err)
		}
	}
	return nil
}

func (s *saramaClient) readCommitted(ctx context.Context, topic string, count int) ([]string, error) {
	config := saramaConfig()
	config.Consumer.IsolationLevel = sarama.ReadCommitted
	consumer, err := sarama.NewConsumer(bootstrap, config)
	if err != nil {
		return nil, err
	}
	defer consumer.Close()

	rows, err := readWithSarama(ctx, consumer, topic, Place{}, count)
	var read []string
	for _, row := range rows {
		read = append(read, fmt.Sprintf("%d %s", row.Offset, row.Record.Value))
	}
	return read, err
}

func (s *saramaClient) groupOffset(_ context.Context, topic string) (int64, error) {
	response, err := s.admin.ListConsumerGroupOffsets(topic, map[string][]int32{topic: {0}})
	if err != nil {
		return 0, err
	}
	committed := response.GetBlock(topic, 0)
	if committed == nil {
		return 0, errors.New("the response does not name the partition")
	}
	return committed.Offset, nil
}
