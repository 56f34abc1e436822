// Valkey and Flotilla: one stream, and one round of --batch entries on the way. With --waitaof, each step of a round also
// waits until the primary and one of its replicas have synced it, which Flotilla does unasked.

package main

import (
	"context"
	"fmt"
	"time"

	"github.com/redis/go-redis/v9"
)

const (
	redisPatience = 30 * time.Second
	// A group reads so many entries, and then the same ones again.
	backlog = 20_000
	group   = "bench"
	// The keys of SET NX expire while the load runs, as those for deduplication do.
	keyLife = 2 * time.Second
)

type redisStream struct {
	client *redis.Client
	ctx    context.Context
	name   string
	o      options
}

type redisGroup struct{ *redisStream }

// redisKeys sets a new key in each round.
type redisKeys struct {
	*redisStream
	count int
}

// confirmed is a round that has ended.
type confirmed struct{}

func (confirmed) Wait() error { return nil }

func newStream(o options, number int) *redisStream {
	address := o.urls[number%len(o.urls)]
	client := redis.NewClient(&redis.Options{Addr: address, PoolSize: 1, MaxRetries: -1, ReadTimeout: redisPatience})
	return &redisStream{client, context.Background(), queueName(number), o}
}

func openWriter(o options, number int) (Queue, error) {
	stream := newStream(o, number)
	return stream, stream.add(1)
}

func openGroup(o options, number int) (Queue, error) {
	stream := newStream(o, number)
	for range backlog / 1000 {
		if err := stream.add(1000); err != nil {
			return nil, err
		}
	}
	return redisGroup{stream}, stream.client.XGroupCreate(stream.ctx, stream.name, group, "0").Err()
}

func openKeys(o options, number int) (Queue, error) {
	keys := &redisKeys{redisStream: newStream(o, number)}
	_, err := keys.Publish([]byte("connects"))
	return keys, err
}

// durably sends commands in one pipeline, and returns once a majority has their effects on disk.
func (s *redisStream) durably(commands func(redis.Pipeliner)) error {
	pipeline := s.client.Pipeline()
	commands(pipeline)
	if s.o.waitAOF {
		// A replica answers the primary's question before it syncs, and then reports only once a second. WAIT takes that
		// first answer, so that WAITAOF asks again.
		pipeline.Do(s.ctx, "WAIT", 1, 0)
		pipeline.Do(s.ctx, "WAITAOF", 1, 1, 0)
	}
	_, err := pipeline.Exec(s.ctx)
	return err
}

func (s *redisStream) add(count int) error {
	return s.durably(func(pipeline redis.Pipeliner) {
		for range count {
			pipeline.XAdd(s.ctx, &redis.XAddArgs{Stream: s.name, Values: []any{"data", s.o.body()}})
		}
	})
}

// Publish adds a batch, in which each entry has a body of its own.
func (s *redisStream) Publish([]byte) (Confirmation, error) {
	return confirmed{}, s.add(s.o.batch)
}

// Publish fails with redis.Nil if the key exists.
func (k *redisKeys) Publish(body []byte) (Confirmation, error) {
	k.count++
	return confirmed{}, k.durably(func(pipeline redis.Pipeliner) {
		pipeline.SetArgs(k.ctx, fmt.Sprintf("%s:%d", k.name, k.count), body, redis.SetArgs{Mode: "NX", TTL: keyLife})
	})
}

// Publish reads a batch and acknowledges it.
func (g redisGroup) Publish(body []byte) (Confirmation, error) {
	var read *redis.XStreamSliceCmd
	arguments := &redis.XReadGroupArgs{Group: group, Consumer: group, Streams: []string{g.name, ">"}, Count: int64(g.o.batch), Block: -1}
	err := g.durably(func(pipeline redis.Pipeliner) { read = pipeline.XReadGroup(g.ctx, arguments) })
	if err == redis.Nil {
		if err = g.client.XGroupSetID(g.ctx, g.name, group, "0").Err(); err == nil {
			return g.Publish(body)
		}
	}
	if err != nil {
		return nil, err
	}

	var ids []string
	for _, entry := range read.Val()[0].Messages {
		ids = append(ids, entry.ID)
	}
	if len(ids) != g.o.batch {
		return nil, fmt.Errorf("a read gave %d entries instead of %d", len(ids), g.o.batch)
	}
	return confirmed{}, g.durably(func(pipeline redis.Pipeliner) { pipeline.XAck(g.ctx, g.name, group, ids...) })
}

func (s *redisStream) Close() {
	s.client.Del(s.ctx, s.name)
	s.client.Close()
}
