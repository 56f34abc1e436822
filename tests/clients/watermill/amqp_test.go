// watermill-amqp against the first address in FLOTILLA_AMQP.

package watermill

import (
	"testing"

	"github.com/ThreeDotsLabs/watermill-amqp/v3/pkg/amqp"
	"github.com/ThreeDotsLabs/watermill/message"
	"github.com/ThreeDotsLabs/watermill/pubsub/tests"
	"github.com/stretchr/testify/require"
)

func TestAMQP(t *testing.T) {
	address := firstAddress(t, "FLOTILLA_AMQP")
	ofQueue := tests.Features{GuaranteedOrder: true, GuaranteedOrderWithSingleSubscriber: true, Persistent: true}
	ofFanout := ofQueue
	ofFanout.ConsumerGroups = true

	fanouts := []struct {
		name  string
		setup fanoutSetup
	}{
		{"fanout", fanoutSetup{address: address}},
		{"confirms", fanoutSetup{address: address, confirms: true}},
		{"pool", fanoutSetup{address: address, channels: 50}},
		{"pool-confirms", fanoutSetup{address: address, channels: 50, confirms: true}},
	}
	for _, fanout := range fanouts {
		t.Run(fanout.name, func(t *testing.T) {
			tests.TestPubSub(t, ofFanout, inGroup(sharedGroup, fanout.setup.connect), fanout.setup.connect)
		})
	}

	t.Run("queue", func(t *testing.T) {
		config := amqp.NewDurableQueueConfig(address)
		config.Publish.ChannelPoolSize = 25
		connect := func(t *testing.T) (message.Publisher, message.Subscriber) { return connectAMQP(t, config) }
		tests.TestPubSub(t, ofQueue, connect, nil)
	})
	t.Run("shared-connection", func(t *testing.T) {
		tests.TestPubSub(t, ofQueue, onOneConnection(t, amqp.NewDurableQueueConfig(address)), nil)
	})

	transactional := inGroup(sharedGroup, fanoutSetup{address: address, isTransactional: true}.connect)
	t.Run("transactions", func(t *testing.T) {
		tests.TestPublishSubscribe(t, tests.TestContext{TestID: tests.NewTestID(), Features: ofFanout}, transactional)
	})
	t.Run("reconnect", func(t *testing.T) { reconnects(t, ofFanout, transactional) })
}

// fanoutSetup gives each topic an exchange, and each consumer group a queue.
type fanoutSetup struct {
	address string
	// channels is the size of the publisher's pool. With 0, each publish opens a channel.
	channels        int
	confirms        bool
	isTransactional bool
}

func (s fanoutSetup) connect(t *testing.T, group string) (message.Publisher, message.Subscriber) {
	config := amqp.NewDurablePubSubConfig(s.address, amqp.GenerateQueueNameTopicNameWithSuffix(group))
	config.Publish.ChannelPoolSize = s.channels
	config.Publish.ConfirmDelivery = s.confirms
	config.Publish.Transactional = s.isTransactional
	return connectAMQP(t, config)
}

func connectAMQP(t *testing.T, config amqp.Config) (message.Publisher, message.Subscriber) {
	publisher, err := amqp.NewPublisher(config, logger)
	require.NoError(t, err)
	subscriber, err := amqp.NewSubscriber(config, logger)
	require.NoError(t, err)
	return publisher, subscriber
}

// onOneConnection opens a connection for all publishers and subscribers of the test.
func onOneConnection(t *testing.T, config amqp.Config) tests.PubSubConstructor {
	connection, err := amqp.NewConnection(config.Connection, logger)
	require.NoError(t, err)
	t.Cleanup(func() { require.NoError(t, connection.Close()) })

	return func(t *testing.T) (message.Publisher, message.Subscriber) {
		publisher, err := amqp.NewPublisherWithConnection(config, logger, connection)
		require.NoError(t, err)
		subscriber, err := amqp.NewSubscriberWithConnection(config, logger, connection)
		require.NoError(t, err)
		return publisher, subscriber
	}
}
