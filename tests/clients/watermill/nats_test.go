// watermill-nats against the first address in FLOTILLA_NATS. The adapter has two packages for JetStream: `nats` uses
// push consumers, and `jetstream` uses pull consumers.

package watermill

import (
	"testing"
	"time"

	pull "github.com/ThreeDotsLabs/watermill-nats/v2/pkg/jetstream"
	push "github.com/ThreeDotsLabs/watermill-nats/v2/pkg/nats"
	"github.com/ThreeDotsLabs/watermill/message"
	"github.com/ThreeDotsLabs/watermill/pubsub/tests"
	"github.com/nats-io/nats.go"
	"github.com/stretchr/testify/require"
)

func TestJetStream(t *testing.T) {
	address := firstAddress(t, "FLOTILLA_NATS")
	atLeastOnce := tests.Features{
		ConsumerGroups:                      true,
		GuaranteedOrder:                     true,
		GuaranteedOrderWithSingleSubscriber: true,
		NewSubscriberReceivesOldMessages:    true,
		Persistent:                          true,
	}
	exactlyOnce := atLeastOnce
	exactlyOnce.ExactlyOnceDelivery = true
	// Subscribers without a group each get every message, which the suite would count as duplicates.
	exactlyOnce.RequireSingleInstance = true

	plain := pushSetup{address: address}
	t.Run("push", func(t *testing.T) { tests.TestPubSub(t, atLeastOnce, inGroup("", plain.connect), plain.connect) })
	t.Run("push-exactly-once", func(t *testing.T) {
		setup := pushSetup{address: address, isExactlyOnce: true}
		tests.TestPubSub(t, exactlyOnce, inGroup("", setup.connect), setup.connect)
	})
	t.Run("reconnect", func(t *testing.T) { reconnects(t, atLeastOnce, inGroup("", plain.connect)) })
	t.Run("pull", func(t *testing.T) {
		setup := pullSetup{address}
		tests.TestPubSub(t, exactlyOnce, inGroup("", setup.connect), setup.connect)
	})
}

type pushSetup struct {
	address       string
	isExactlyOnce bool
}

// connect gives a group a durable consumer with two subscriptions. Without a group, the consumer is ephemeral.
func (s pushSetup) connect(t *testing.T, group string) (message.Publisher, message.Subscriber) {
	options := []nats.Option{nats.Timeout(30 * time.Second), nats.ReconnectWait(time.Second)}
	jetStream := push.JetStreamConfig{
		SubscribeOptions: []nats.SubOpt{nats.DeliverAll(), nats.AckExplicit()},
		DurablePrefix:    group,
		TrackMsgId:       s.isExactlyOnce,
		AckAsync:         !s.isExactlyOnce,
	}
	publisher, err := push.NewPublisher(push.PublisherConfig{URL: s.address, NatsOptions: options, JetStream: jetStream}, logger)
	require.NoError(t, err)

	config := push.SubscriberConfig{URL: s.address, NatsOptions: options, JetStream: jetStream, QueueGroupPrefix: group}
	if group != "" {
		config.SubscribersCount = 2
	}
	subscriber, err := push.NewSubscriber(config, logger)
	require.NoError(t, err)
	return publisher, subscriber
}

type pullSetup struct{ address string }

func (s pullSetup) connect(t *testing.T, group string) (message.Publisher, message.Subscriber) {
	publisher, err := pull.NewPublisher(pull.PublisherConfig{URL: s.address, Logger: logger})
	require.NoError(t, err)

	config := pull.SubscriberConfig{URL: s.address, Logger: logger, AckWaitTimeout: time.Second}
	if group != "" {
		config.ResourceInitializer = pull.GroupedConsumer(group)
	}
	subscriber, err := pull.NewSubscriber(config)
	require.NoError(t, err)
	return publisher, subscriber
}
