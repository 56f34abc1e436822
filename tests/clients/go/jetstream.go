// The checks of nats.go with streams and buckets. The last prints `kill ID`, and takes any line as the news that this
// node is dead.

package main

import (
	"bufio"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"math"
	"os"
	"strconv"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"github.com/nats-io/nats.go"
	"github.com/nats-io/nats.go/jetstream"
)

// background has no deadline, so each call has the client's own.
var background = context.Background()

func jetStreamOf(connection *nats.Conn) jetstream.JetStream {
	return sure(jetstream.New(connection, jetstream.WithDefaultTimeout(natsPatience)))
}

// newStream makes a stream that listens to the check's subject, and publishes the bodies.
func (c *natsCheck) newStream(bodies ...string) (jetstream.JetStream, jetstream.Stream) {
	js := jetStreamOf(c.connect(0))
	config := jetstream.StreamConfig{Name: c.name, Subjects: []string{c.subject()}, Replicas: replication}
	stream := sure(js.CreateStream(background, config))
	for _, body := range bodies {
		sure(js.Publish(background, c.subject(), []byte(body), jetstream.WithMsgID(body)))
	}
	return js, stream
}

func (c *natsCheck) subject() string { return c.name + ".a" }

func (c *natsCheck) worker(connection *nats.Conn, config jetstream.ConsumerConfig) jetstream.Consumer {
	config.Durable = "worker"
	return sure(jetStreamOf(connection).CreateOrUpdateConsumer(background, c.name, config))
}

func fetch(worker jetstream.Consumer, count int, wait time.Duration) (messages []jetstream.Msg) {
	batch := sure(worker.Fetch(count, jetstream.FetchMaxWait(wait)))
	for message := range batch.Messages() {
		messages = append(messages, message)
	}
	return sure(messages, batch.Error())
}

func fetchOne(worker jetstream.Consumer) jetstream.Msg {
	return sure(worker.Next(jetstream.FetchMaxWait(natsPatience)))
}

// Half of the messages are sent twice. Of three workers, one goes away with ten messages in hand.
func (c *natsCheck) workQueue() int {
	first, stream := c.newStream()
	for round, js := range []jetstream.JetStream{first, jetStreamOf(c.connect(1))} {
		sure(js.Stream(background, c.name))
		sent := map[int]jetstream.PubAckFuture{}
		for number := 1; number <= c.messages; number += round + 1 {
			id := jetstream.WithMsgID(strconv.Itoa(number))
			sent[number] = sure(js.PublishAsync(c.subject(), digits(number), id, jetstream.WithStallWait(natsPatience)))
		}
		for number, future := range sent {
			select {
			case ack := <-future.Ok():
				equal("a PubAck", []any{int(ack.Sequence), ack.Duplicate}, []any{number, round == 1})
			case err := <-future.Err():
				done(err)
			}
		}
	}
	equal("stored", int(sure(stream.Info(background)).State.Msgs), c.messages)

	config, doomed := jetstream.ConsumerConfig{AckWait: time.Second}, c.connect(2)
	lost := fetch(c.worker(doomed, config), 10, natsPatience)
	doomed.Close()
	var deliveries sync.Map
	workers := []jetstream.Consumer{c.worker(c.connect(0), config), c.worker(c.connect(1), config)}
	for _, worker := range workers {
		defer sure(worker.Consume(func(message jetstream.Msg) {
			deliveries.Store(string(message.Data()), must(message.Metadata()))
			_ = message.Ack() // The floor shows a missing ack.
		}, jetstream.PullMaxMessages(50))).Stop()
	}
	until("all are acknowledged", func() bool {
		return int(sure(workers[0].Info(background)).AckFloor.Stream) == c.messages
	})

	equal("messages in hand", len(lost), 10)
	for number := 1; number <= c.messages; number++ {
		found, _ := deliveries.Load(strconv.Itoa(number))
		last := found.(*jetstream.MsgMetadata)
		equal("the sequence", int(last.Sequence.Stream), number)
		equal("a lost message is delivered again", number > len(lost) || last.NumDelivered > 1, true)
	}
	return c.messages
}

func (c *natsCheck) acks() int {
	c.newStream("ack", "sync", "term", "delay", "nak")
	worker := c.worker(c.connect(1), jetstream.ConsumerConfig{AckWait: time.Hour})
	messages := fetch(worker, 5, natsPatience)
	done(messages[0].Ack())
	done(messages[1].DoubleAck(background))
	done(messages[2].TermWithReason("unreadable"))

	for index, delay := range map[int]time.Duration{3: 500 * time.Millisecond, 4: 0} {
		start := time.Now()
		done(messages[index].NakWithDelay(delay))
		again := fetchOne(worker)
		equal("delivered again", again.Data(), messages[index].Data())
		equal("deliveries", int(sure(again.Metadata()).NumDelivered), 2)
		equal("the delay is over", time.Since(start) > delay*9/10, true)
		done(again.DoubleAck(background))
	}
	info := sure(worker.Info(background))
	equal("pending and floor", []int{info.NumAckPending, int(info.AckFloor.Stream)}, []int{0, 5})
	return 5
}

// An in-progress ack begins the ack wait anew. After its last delivery, a message is announced and stays stored.
func (c *natsCheck) maxDeliveries() int {
	_, stream := c.newStream("poison")
	advisories := c.listen(1, "$JS.EVENT.ADVISORY.CONSUMER.MAX_DELIVERIES."+c.name+".worker", "")
	worker := c.worker(c.connect(0), jetstream.ConsumerConfig{AckWait: 2 * time.Second, MaxDeliver: 2})
	first := fetchOne(worker)
	time.Sleep(300 * time.Millisecond)
	start := time.Now()
	done(first.InProgress())
	last := fetchOne(worker)
	equal("the second ack wait is over", time.Since(start) > 1900*time.Millisecond, true)

	done(last.Nak())
	equal("further deliveries", len(fetch(worker, 1, 300*time.Millisecond)), 0)
	var advisory map[string]any
	done(json.Unmarshal(sure(advisories.NextMsg(natsPatience)).Data, &advisory))
	equal("the advisory", []any{advisory["stream_seq"], advisory["deliveries"]}, []any{1.0, 2.0})
	equal("stored", string(sure(stream.GetMsg(background, 1)).Data), "poison")
	return 2
}

func (c *natsCheck) bucket() int {
	config := jetstream.KeyValueConfig{Bucket: c.name, History: 5, Replicas: replication}
	ann := sure(jetStreamOf(c.connect(0)).CreateKeyValue(background, config))
	bob := sure(jetStreamOf(c.connect(1)).KeyValue(background, c.name))
	revision := sure(ann.Create(background, "lock", []byte("free")))
	_, err := bob.Create(background, "lock", []byte("taken"))
	equal("the key exists", errors.Is(err, jetstream.ErrKeyExists), true)

	var ofAnn, ofBob error
	together(
		func() { _, ofAnn = ann.Update(background, "lock", []byte("ann"), revision) },
		func() { _, ofBob = bob.Update(background, "lock", []byte("bob"), revision) },
	)
	winner := "ann"
	if ofAnn != nil {
		winner = "bob"
	}
	var refusal *jetstream.APIError
	equal("one wins", (ofAnn == nil) != (ofBob == nil) && errors.As(errors.Join(ofAnn, ofBob), &refusal), true)
	equal("the value", string(sure(bob.Get(background, "lock")).Value()), winner)

	sure(ann.PutString(background, "colour", "red"))
	updates := sure(bob.WatchAll(background)).Updates()
	seen := func() string {
		entry := <-updates
		if entry == nil {
			return "all there"
		}
		if entry.Operation() == jetstream.KeyValuePurge {
			return entry.Key() + " purged"
		}
		return entry.Key() + "=" + string(entry.Value())
	}
	equal("old values", []string{seen(), seen(), seen()}, []string{"lock=" + winner, "colour=red", "all there"})
	sure(ann.PutString(background, "colour", "blue"))
	done(ann.Purge(background, "lock"))
	equal("new values", []string{seen(), seen()}, []string{"colour=blue", "lock purged"})
	_, err = bob.Get(background, "lock")
	equal("a purged key", err, jetstream.ErrKeyNotFound)
	equal("history", len(sure(bob.History(background, "lock"))), 1)
	return 6
}

// publishOnce sends a message with an id until its PubAck comes, and returns its sequence.
func (c *natsCheck) publishOnce(js jetstream.JetStream, number int) (sequence int) {
	until("a PubAck comes", func() bool {
		briefly, cancel := context.WithTimeout(background, time.Second)
		defer cancel()
		ack, err := js.Publish(briefly, c.subject(), digits(number), jetstream.WithMsgID(strconv.Itoa(number)))
		if err == nil {
			sequence = int(ack.Sequence)
		}
		return err == nil
	})
	return sequence
}

// The leader's client knows one address and goes on at another node; no ordered consumer sees a gap.
func (c *natsCheck) killedLeader() int {
	_, stream := c.newStream("1")
	node := sure(stream.Info(background)).Cluster.Leader
	leader := sure(strconv.Atoi(node[strings.LastIndex(node, "-")+1:]))
	mover, stayer := c.connectWith(leader-1, nats.ReconnectWait(100*time.Millisecond)), c.connect(leader)
	c.serve(mover, func() {})

	var readers []chan []byte
	for _, connection := range []*nats.Conn{mover, stayer} {
		read := make(chan []byte, 100_000)
		ordered := sure(jetStreamOf(connection).OrderedConsumer(background, c.name, jetstream.OrderedConsumerConfig{}))
		handle := func(message jetstream.Msg) { read <- message.Data() }
		defer sure(ordered.Consume(handle, jetstream.PullExpiry(2*time.Second))).Stop()
		readers = append(readers, read)
	}

	var isKilled atomic.Bool
	count, writer := 1, jetStreamOf(mover)
	for end := math.MaxInt; count < end; {
		count++
		equal("the sequence", c.publishOnce(writer, count), count)
		if count == 20 {
			fmt.Println("kill", leader)
			go func() { isKilled.Store(bufio.NewScanner(os.Stdin).Scan()) }()
		}
		if isKilled.Load() {
			end = min(end, count+20)
		}
	}

	equal("an id from before the kill", c.publishOnce(writer, 1), 1)
	for _, read := range readers {
		until("all are read", func() bool { return len(read) >= count })
		for number := 1; number <= count; number++ {
			equal("read", string(<-read), strconv.Itoa(number))
		}
	}
	c.ask(stayer)
	equal("reconnects", mover.Stats().Reconnects > 0, true)
	return count
}
