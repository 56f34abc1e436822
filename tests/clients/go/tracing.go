// Checks with the OpenTelemetry SDK that a trace continues from a Kafka producer to an AMQP consumer. The two sides
// share only the queue and an exporter in memory.

package main

import (
	"context"
	"errors"
	"fmt"
	"os"
	"strings"

	amqp "github.com/rabbitmq/amqp091-go"
	"github.com/segmentio/kafka-go"
	"go.opentelemetry.io/otel/baggage"
	"go.opentelemetry.io/otel/propagation"
	sdktrace "go.opentelemetry.io/otel/sdk/trace"
	"go.opentelemetry.io/otel/sdk/trace/tracetest"
	"go.opentelemetry.io/otel/trace"
)

var propagator = propagation.NewCompositeTextMapPropagator(propagation.TraceContext{}, propagation.Baggage{})

// tracedRequest has the headers of the request that the producer is serving.
var tracedRequest = propagation.MapCarrier{
	"traceparent": "00-5f1c9e0a7b3d42c8a6e4d2b0f8179c35-9d2e6b1a4c7f3058-01",
	"tracestate":  "shop=eu,billing=7",
	"baggage":     "customer=ann",
}

func tracingCommand() int {
	report := newReport("opentelemetry", "go.opentelemetry.io/otel/sdk")
	report.check("kafka-to-amqp", func() (int, error) { return 1, traceThroughQueue() })
	if report.failed {
		return 1
	}
	return 0
}

func traceThroughQueue() error {
	exporter := tracetest.NewInMemoryExporter()
	newTracer := func(service string) trace.Tracer {
		return sdktrace.NewTracerProvider(sdktrace.WithSyncer(exporter)).Tracer(service)
	}
	consumer, queue, err := queues{strings.Split(os.Getenv("FLOTILLA_AMQP"), ",")}.queue(0, "traced", nil)
	if err != nil {
		return err
	}
	defer consumer.end()

	if err := produceTraced(newTracer("shop"), queue); err != nil {
		return fmt.Errorf("produce: %w", err)
	}
	deliveries, err := consumer.Consume(queue, "", true, false, false, false, nil)
	if err != nil {
		return err
	}
	delivery, err := next(deliveries)
	if err != nil {
		return err
	}
	ctx := processTraced(newTracer("billing"), delivery)

	spans := exporter.GetSpans()
	if err := expect("exported spans", len(spans), 2); err != nil {
		return err
	}
	sent, processed := spans[0], spans[1]
	return errors.Join(
		expect("the consumer's trace", processed.SpanContext.TraceID(), sent.SpanContext.TraceID()),
		expect("the consumer's parent", processed.Parent.SpanID(), sent.SpanContext.SpanID()),
		expect("the parent is remote", processed.Parent.IsRemote(), true),
		expect("the trace state", processed.SpanContext.TraceState().String(), tracedRequest["tracestate"]),
		expect("the baggage", baggage.FromContext(ctx).String(), tracedRequest["baggage"]),
	)
}

// produceTraced writes a record to the queue's topic, with the context of its span in the headers.
func produceTraced(tracer trace.Tracer, queue string) error {
	ctx := propagator.Extract(context.Background(), tracedRequest)
	ctx, span := tracer.Start(ctx, "send", trace.WithSpanKind(trace.SpanKindProducer))
	defer span.End()

	carrier := propagation.MapCarrier{}
	propagator.Inject(ctx, carrier)
	record := kafka.Message{Value: hello}
	for name, value := range carrier {
		record.Headers = append(record.Headers, kafka.Header{Key: name, Value: []byte(value)})
	}

	client := newKafkaGo()
	if err := eventually(func() error { return matrix{"kafka-go", client, ctx}.settled(queue, 1) }); err != nil {
		return err
	}
	writer := client.writer(queue, "none", nil)
	defer writer.Close()
	return writer.WriteMessages(ctx, record)
}

// processTraced returns the context in which the consumer has worked. Like common carriers, it accepts only text.
func processTraced(tracer trace.Tracer, delivery amqp.Delivery) context.Context {
	carrier := propagation.MapCarrier{}
	for name, value := range delivery.Headers {
		carrier[name], _ = value.(string)
	}
	ctx := propagator.Extract(context.Background(), carrier)
	ctx, span := tracer.Start(ctx, "process", trace.WithSpanKind(trace.SpanKindConsumer))
	span.End()
	return ctx
}
