// Writes with 40 kafka-go Writers and 40 Sarama producers while the caller restarts nodes and moves replicas. They have
// acks=all and otherwise default settings. Any error fails the run, and so does a missing acknowledged record.
//
// Each line of standard input is an event, such as a restart, and is answered by one line. Events and errors go to
// standard error with their time in UTC. The event `await writes` is answered once every producer has completed a new
// write. The run ends with its input.

package main

import (
	"bufio"
	"context"
	"errors"
	"fmt"
	"log"
	"os"
	"sync/atomic"
	"time"

	"github.com/IBM/sarama"
	"github.com/segmentio/kafka-go"
)

const (
	producersPerLibrary = 40
	// One write has this many records too, so that each write of kafka-go reaches every partition.
	maintenancePartitions = 12
	// saramaRest separates Sarama's writes. kafka-go waits a second for a batch to fill.
	saramaRest = 200 * time.Millisecond
)

// maintenance is one run. The producers of kafka-go have the lower numbers.
type maintenance struct {
	records *failover
	// writes counts each producer's writes that had no error.
	writes     [2 * producersPerLibrary]atomic.Int64
	errorCount atomic.Int64
}

func maintenanceCommand() int {
	log.SetFlags(log.Ldate | log.Ltime | log.Lmicroseconds | log.LUTC)
	m := &maintenance{records: &failover{
		name: "maintenance", client: must(newFranz()), topic: topicName("go", "maintenance"),
		partitions: maintenancePartitions, producers: 2 * producersPerLibrary,
		acked: map[string]Place{}, lastAck: make([]time.Time, maintenancePartitions),
	}}
	producing, enough := context.WithCancel(context.Background())
	go func() {
		m.followEvents()
		enough()
		time.AfterFunc(timeLimit, func() {
			fmt.Printf("FAIL maintenance: not done %v after the last event\n", timeLimit)
			os.Exit(1)
		})
	}()

	summary, err := m.records.run(producing, m.produce)
	if count := m.errorCount.Load(); err != nil || count > 0 {
		fmt.Printf("FAIL maintenance: %d errors of producers; reading back: error=%v %s\n", count, err, summary)
		return 1
	}
	fmt.Printf("ok maintenance %s\n", summary)
	return 0
}

func (m *maintenance) followEvents() {
	for lines := bufio.NewScanner(os.Stdin); lines.Scan(); fmt.Println("noted:", lines.Text()) {
		log.Print(lines.Text())
		if lines.Text() == "await writes" {
			m.awaitWrites()
		}
	}
}

// awaitWrites waits for two writes of each producer, because the first may have begun earlier.
func (m *maintenance) awaitWrites() {
	wanted := make([]int64, len(m.writes))
	for producer := range wanted {
		wanted[producer] = m.writes[producer].Load() + 2
	}
	err := m.records.retry(time.Minute, func() error {
		for producer, count := range wanted {
			if m.writes[producer].Load() < count {
				return fmt.Errorf("producer %d has made no progress for a minute", producer)
			}
		}
		return nil
	})
	if err != nil {
		m.errorCount.Add(1)
		log.Printf("ERROR %v", err)
	}
}

// produce starts the producers at different times, so that their writes and metadata requests do not coincide.
// kafka-go keeps metadata for up to six seconds.
func (m *maintenance) produce(producing context.Context, producer int) error {
	time.Sleep(time.Duration(producer%producersPerLibrary) * 6 * time.Second / producersPerLibrary)
	run := m.produceKafkaGo
	if producer >= producersPerLibrary {
		run = m.produceSarama
	}

	start := time.Now()
	if err := run(producing, producer); err != nil {
		m.logError(producer, start, err)
	}
	return nil
}

func (m *maintenance) produceKafkaGo(producing context.Context, producer int) error {
	// Each Writer has its own copy of the default transport, and so its own metadata, as it would in its own process.
	transport := &kafka.Transport{Dial: kafka.DefaultTransport.(*kafka.Transport).Dial}
	writer := &kafka.Writer{
		Addr: kafka.TCP(bootstrap...), Topic: m.records.topic, RequiredAcks: kafka.RequireAll, Transport: transport,
		Completion: func(messages []kafka.Message, err error) {
			for _, message := range messages {
				m.records.note(string(message.Value), Place{message.Partition, message.Offset}, err)
			}
		},
	}
	m.keepWriting(producing, producer, 0, func(values []string) []error { return writeValues(writer, values) })
	return writer.Close()
}

// writeValues returns the errors of one write, including those that arise before a batch exists.
func writeValues(writer *kafka.Writer, values []string) (failures []error) {
	messages := make([]kafka.Message, len(values))
	for i, value := range values {
		messages[i].Value = []byte(value)
	}
	err := writer.WriteMessages(context.Background(), messages...)
	if err == nil {
		return nil
	}

	var each kafka.WriteErrors
	if !errors.As(err, &each) {
		return []error{err}
	}
	for i, failure := range each {
		if failure != nil {
			failures = append(failures, fmt.Errorf("record %s: %w", values[i], failure))
		}
	}
	return failures
}

func (m *maintenance) produceSarama(producing context.Context, producer int) error {
	config := sarama.NewConfig()
	config.Producer.RequiredAcks = sarama.WaitForAll
	config.Producer.Return.Successes = true // A SyncProducer requires this.
	sender, err := sarama.NewSyncProducer(bootstrap, config)
	if err != nil {
		return err
	}
	m.keepWriting(producing, producer, saramaRest, func(values []string) []error {
		return m.records.sendValues(sender, values)
	})
	return sender.Close()
}

func (m *maintenance) keepWriting(producing context.Context, producer int, rest time.Duration, write func([]string) []error) {
	for number := 0; producing.Err() == nil; number += maintenancePartitions {
		values := make([]string, maintenancePartitions)
		for i := range values {
			values[i] = fmt.Sprintf("%d-%d", producer, number+i)
		}

		start := time.Now()
		failures := write(values)
		for _, err := range failures {
			m.logError(producer, start, err)
		}
		if len(failures) == 0 {
			m.writes[producer].Add(1)
			time.Sleep(rest)
		} else {
			// An error that returns immediately would otherwise flood the log.
			time.Sleep(saramaRest)
		}
	}
}

func (m *maintenance) logError(producer int, start time.Time, err error) {
	library := "kafka-go"
	if producer >= producersPerLibrary {
		library = "sarama"
	}
	m.errorCount.Add(1)
	log.Printf("ERROR %s producer %d, begun at %s: %v", library, producer, start.UTC().Format("15:04:05.000000"), err)
}
