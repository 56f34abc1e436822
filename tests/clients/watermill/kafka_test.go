// watermill-kafka against FLOTILLA_BOOTSTRAP. Topics have FLOTILLA_RF replicas, by default three.

package watermill

import (
	"cmp"
	"os"
	"strconv"
	"strings"
	"testing"
	"time"

	"github.com/IBM/sarama"
	"github.com/ThreeDotsLabs/watermill-kafka/v3/pkg/kafka"
	"github.com/ThreeDotsLabs/watermill/message"
	"github.com/ThreeDotsLabs/watermill/pubsub/tests"
	"github.com/stretchr/testify/require"
)

func TestKafka(t *testing.T) {
	replicas, err := strconv.ParseInt(cmp.Or(os.Getenv("FLOTILLA_RF"), "3"), 10, 16)
	require.NoError(t, err, "FLOTILLA_RF must be a number")
	plain := kafkaSetup{
		brokers:   strings.Split(required(t, "FLOTILLA_BOOTSTRAP"), ","),
		replicas:  int16(replicas),
		marshaler: kafka.DefaultMarshaler{},
	}
	grouped := tests.Features{ConsumerGroups: true, Persistent: true}

	t.Run("group", func(t *testing.T) {
		tests.TestPubSub(t, grouped, inGroup(sharedGroup, plain.connect), plain.connect)
	})
	t.Run("manual-commit", func(t *testing.T) {
		manual := plain
		manual.commitsManually = true
		tests.TestPubSub(t, grouped, inGroup(sharedGroup, manual.connect), manual.connect)
	})
	t.Run("ordered", func(t *testing.T) {
		// With one key, all messages of a topic go to one partition.
		keyed, features := plain, grouped
		keyed.marshaler = kafka.NewWithPartitioningMarshaler(func(string, *message.Message) (string, error) {
			return "key", nil
		})
		features.GuaranteedOrder = true
		tests.TestPubSub(t, features, inGroup(sharedGroup, keyed.connect), keyed.connect)
	})
	t.Run("no-group", func(t *testing.T) {
		features := tests.Features{Persistent: true, NewSubscriberReceivesOldMessages: true}
		tests.TestPubSub(t, features, inGroup("", plain.connect), nil)
	})
}

type kafkaSetup struct {
	brokers         []string
	replicas        int16
	marshaler       kafka.MarshalerUnmarshaler
	commitsManually bool
}

func (s kafkaSetup) connect(t *testing.T, group string) (message.Publisher, message.Subscriber) {
	publisher, err := kafka.NewPublisher(kafka.PublisherConfig{Brokers: s.brokers, Marshaler: s.marshaler}, logger)
	require.NoError(t, err)

	config := kafka.DefaultSaramaSubscriberConfig()
	config.Admin.Timeout = 30 * time.Second
	// The suite publishes before it subscribes.
	config.Consumer.Offsets.Initial = sarama.OffsetOldest
	config.Consumer.Offsets.AutoCommit.Enable = !s.commitsManually
	// The parallel tests keep the shared group rebalancing, and a member with an unread message does not rejoin. These
	// two settings end a rebalance well within the suite's timeout of 15 seconds.
	config.Consumer.Group.Heartbeat.Interval = 500 * time.Millisecond
	config.Consumer.Group.Rebalance.Timeout = 3 * time.Second

	subscriber, err := kafka.NewSubscriber(kafka.SubscriberConfig{
		Brokers:                s.brokers,
		Unmarshaler:            s.marshaler,
		ConsumerGroup:          group,
		OverwriteSaramaConfig:  config,
		InitializeTopicDetails: &sarama.TopicDetail{NumPartitions: 4, ReplicationFactor: s.replicas},
	}, logger)
	require.NoError(t, err)
	return publisher, subscriber
}
