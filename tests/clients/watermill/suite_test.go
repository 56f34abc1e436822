// Package watermill runs Watermill's conformance suite on its unchanged adapters, against any server. Each adapter has
// one test, with a subtest for each configuration that the adapter's own tests cover. README.md in the parent directory
// has the commands.
package watermill

import (
	"os"
	"strings"
	"testing"

	"github.com/ThreeDotsLabs/watermill"
	"github.com/ThreeDotsLabs/watermill/message"
	"github.com/ThreeDotsLabs/watermill/pubsub/tests"
)

// sharedGroup is the consumer group of the tests that name none.
const sharedGroup = "watermill"

// logger prints only errors: the adapters log every message at the level info.
var logger watermill.LoggerAdapter = errorLogger{}

type errorLogger struct{ watermill.NopLogger }

func (errorLogger) Error(text string, err error, fields watermill.LogFields) {
	watermill.NewStdLogger(false, false).Error(text, err, fields)
}

func (l errorLogger) With(watermill.LogFields) watermill.LoggerAdapter { return l }

// required returns an environment variable. No address has a default, so that the suite never fills a server by accident.
func required(t *testing.T, variable string) string {
	t.Helper()
	value := os.Getenv(variable)
	if value == "" {
		t.Fatalf("Set %s, as tests/clients/README.md describes.", variable)
	}
	return value
}

// firstAddress returns the address of the node that FLOTILLA_RESTART restarts.
func firstAddress(t *testing.T, variable string) string {
	t.Helper()
	first, _, _ := strings.Cut(required(t, variable), ",")
	return first
}

// inGroup makes a constructor for the tests that name no consumer group.
func inGroup(group string, connect tests.ConsumerGroupPubSubConstructor) tests.PubSubConstructor {
	return func(t *testing.T) (message.Publisher, message.Subscriber) { return connect(t, group) }
}

// reconnects runs the test in which the suite restarts the server twice, with the shell command in FLOTILLA_RESTART.
func reconnects(t *testing.T, features tests.Features, connect tests.PubSubConstructor) {
	features.RestartServiceCommand = []string{"sh", "-c", required(t, "FLOTILLA_RESTART")}
	tests.TestReconnect(t, tests.TestContext{TestID: tests.NewTestID(), Features: features}, connect)
}
