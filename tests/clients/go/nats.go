// nats.go against FLOTILLA_NATS (host:port,...): the checks of python/nats_py.py. This file has those of subjects.
// A check ends at its first error by a panic, which `guarded` turns into the check's result.

package main

import (
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"runtime"
	"slices"
	"strconv"
	"strings"
	"sync"
	"time"

	"github.com/nats-io/nats.go"
)

const natsPatience = 20 * time.Second

// natsCheck has the connections of one check, and a name that no other check uses.
type natsCheck struct {
	name        string
	messages    int
	connections []*nats.Conn
}

func natsCommand() int {
	report := newReport("nats-go", "github.com/nats-io/nats.go")
	run := func(label string, check func(*natsCheck) int) {
		c := &natsCheck{name: topicName("nats-go", label), messages: 500}
		if long {
			c.messages = 10_000
		}
		report.check(label, func() (count int, err error) {
			err = guarded(func() { count = check(c) })
			return count, err
		})
		for _, connection := range c.connections {
			connection.Close()
		}
	}
	run("subjects", (*natsCheck).subjects)
	run("queue-group", (*natsCheck).queueGroup)
	run("requests", (*natsCheck).requests)
	run("drain", (*natsCheck).drain)
	run("work-queue", (*natsCheck).workQueue)
	run("acks", (*natsCheck).acks)
	run("max-deliveries", (*natsCheck).maxDeliveries)
	run("bucket", (*natsCheck).bucket)
	run("killed-leader", (*natsCheck).killedLeader)
	if report.failed {
		return 1
	}
	return 0
}

func guarded(work func()) (err error) {
	defer func() {
		if cause := recover(); cause != nil {
			err = fmt.Errorf("%v", cause)
		}
	}()
	work()
	return nil
}

// raise panics with the error, if there is one, and the line that has called its caller.
func raise(err error) {
	if err != nil {
		_, file, line, _ := runtime.Caller(2)
		panic(fmt.Sprintf("%.400s (%s:%d)", err, filepath.Base(file), line))
	}
}

func done(err error) { raise(err) }

func sure[T any](value T, err error) T {
	raise(err)
	return value
}

func equal(what string, got, want any) { raise(expect(what, got, want)) }

func until(what string, holds func() bool) {
	for deadline := time.Now().Add(natsPatience); !holds(); time.Sleep(10 * time.Millisecond) {
		raise(expect(what, time.Now().Before(deadline), true))
	}
}

// together runs the jobs side by side, and waits for all.
func together(jobs ...func()) {
	var running sync.WaitGroup
	failures := make([]error, len(jobs))
	for index, job := range jobs {
		running.Go(func() { failures[index] = guarded(job) })
	}
	running.Wait()
	raise(errors.Join(failures...))
}

func digits(number int) []byte { return []byte(strconv.Itoa(number)) }

// connect gives a client that does not connect again, so a lost connection fails its check.
func (c *natsCheck) connect(node int) *nats.Conn { return c.connectWith(node, nats.NoReconnect()) }

func (c *natsCheck) connectWith(node int, option nats.Option) *nats.Conn {
	nodes := strings.Split(os.Getenv("FLOTILLA_NATS"), ",")
	connection := sure(nats.Connect(nodes[node%len(nodes)], nats.Timeout(natsPatience), option))
	c.connections = append(c.connections, connection)
	return connection
}

func (c *natsCheck) listen(node int, subject, group string) *nats.Subscription {
	connection := c.connect(node)
	subscription := sure(connection.QueueSubscribeSync(subject, group))
	done(connection.Flush())
	return subscription
}

// serve answers the requests to the check's name in capitals, each after `before` has returned.
func (c *natsCheck) serve(connection *nats.Conn, before func()) *nats.Subscription {
	subscription := sure(connection.Subscribe(c.name, func(request *nats.Msg) {
		before()
		succeed(request.Respond([]byte(strings.ToUpper(string(request.Data)))))
	}))
	done(connection.Flush())
	return subscription
}

func (c *natsCheck) ask(asker *nats.Conn) {
	equal("the reply", string(sure(asker.Request(c.name, []byte("hello"), natsPatience)).Data), "HELLO")
}

func (c *natsCheck) subjects() int {
	sender, subscription := c.connect(0), c.listen(1, c.name+".*.>", "")
	subject := func(number int) string { return fmt.Sprintf("%s.eu.%d", c.name, number) }
	header := nats.Header{"Tenant": {"ann", "bob"}}
	done(sender.Publish(c.name+".short", nil))
	for number := range c.messages {
		done(sender.PublishMsg(&nats.Msg{Subject: subject(number), Data: digits(number), Header: header}))
	}
	for number := range c.messages {
		got := sure(subscription.NextMsg(natsPatience))
		equal("a message", []any{got.Subject, got.Data, got.Header}, []any{subject(number), digits(number), header})
	}
	return c.messages
}

func (c *natsCheck) queueGroup() int {
	sender := c.connect(0)
	var members []*nats.Subscription
	for node := range 3 {
		members = append(members, c.listen(node, c.name, "workers"))
	}
	var sent, got []int
	for number := range c.messages {
		done(sender.Publish(c.name, digits(number)))
		sent = append(sent, number)
	}

	until("all have arrived", func() bool {
		for _, member := range members {
			for range sure(member.QueuedMsgs()) {
				got = append(got, sure(strconv.Atoi(string(sure(member.NextMsg(natsPatience)).Data))))
			}
		}
		return len(got) >= c.messages
	})
	slices.Sort(got)
	equal("messages", got, sent)
	for _, member := range members {
		equal("a member has a share", sure(member.Delivered()) > 0, true)
	}
	return c.messages
}

func (c *natsCheck) requests() int {
	asker := c.connect(0)
	c.serve(c.connect(1), func() {})
	c.ask(asker)
	_, err := asker.Request(c.name+".absent", nil, natsPatience)
	equal("without a service", err, nats.ErrNoResponders)
	return 2
}

// A service that drains answers the requests that it has.
func (c *natsCheck) drain() int {
	const count = 20
	asker, service := c.connect(0), c.connect(1)
	subscription := c.serve(service, func() {
		for !service.IsDraining() && !service.IsClosed() {
			time.Sleep(time.Millisecond)
		}
	})
	drain := func() {
		until("the service has all requests", func() bool {
			pending, _, _ := subscription.Pending()
			return pending == count
		})
		done(service.Drain())
		until("the service is closed", service.IsClosed)
	}
	together(append(slices.Repeat([]func(){func() { c.ask(asker) }}, count), drain)...)
	return count
}
