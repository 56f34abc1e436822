// watermill-redisstream against the first address in FLOTILLA_REDIS.

package watermill

import (
	"testing"
	"time"

	"github.com/ThreeDotsLabs/watermill"
	"github.com/ThreeDotsLabs/watermill-redisstream/pkg/redisstream"
	"github.com/ThreeDotsLabs/watermill/message"
	"github.com/ThreeDotsLabs/watermill/pubsub/tests"
	"github.com/redis/go-redis/v9"
	"github.com/stretchr/testify/require"
)

func TestRedis(t *testing.T) {
	setup := redisSetup{firstAddress(t, "FLOTILLA_REDIS")}
	features := tests.Features{
		ConsumerGroups:                      true,
		GuaranteedOrderWithSingleSubscriber: true,
		NewSubscriberReceivesOldMessages:    true,
		Persistent:                          true,
	}
	// A subscriber receives the old messages only if its group is new.
	inNewGroup := func(t *testing.T) (message.Publisher, message.Subscriber) {
		return setup.connect(t, watermill.NewShortUUID())
	}
	tests.TestPubSub(t, features, inNewGroup, setup.connect)
}

type redisSetup struct{ address string }

func (s redisSetup) connect(t *testing.T, group string) (message.Publisher, message.Subscriber) {
	publisher, err := redisstream.NewPublisher(redisstream.PublisherConfig{Client: s.newClient()}, logger)
	require.NoError(t, err)

	// By default, the entries of a closed subscriber are claimed after a minute, which exceeds the suite's timeouts.
	subscriber, err := redisstream.NewSubscriber(redisstream.SubscriberConfig{
		Client:        s.newClient(),
		ConsumerGroup: group,
		BlockTime:     10 * time.Millisecond,
		ClaimInterval: 3 * time.Second,
		MaxIdleTime:   5 * time.Second,
	}, logger)
	require.NoError(t, err)
	return publisher, subscriber
}

// newClient waits as long as it takes, because a subscriber's first read blocks without a limit. The publisher and the
// subscriber each close their client.
func (s redisSetup) newClient() *redis.Client {
	return redis.NewClient(&redis.Options{Addr: s.address, ReadTimeout: -1, PoolTimeout: time.Hour})
}
