// go-redis against FLOTILLA_REDIS (host:port,...): what applications do with streams, by RESP2 and RESP3. Writers and
// readers are connected to different nodes. The program also passes against Valkey.

package main

import (
	"context"
	"errors"
	"fmt"
	"os"
	"reflect"
	"strconv"
	"strings"
	"time"

	"github.com/redis/go-redis/v9"
)

const pipelined = 1000

// streamChecks share a stream, and run in the order of streamCommand.
type streamChecks struct {
	ctx            context.Context
	protocol       int
	key            string
	writer, reader *redis.Client
	ids            []string
}

func streamCommand() int {
	report := newReport("go-redis", "github.com/redis/go-redis/v9")
	for _, protocol := range []int{2, 3} {
		s := &streamChecks{ctx: context.Background(), protocol: protocol, key: topicName("go-redis", "stream")}
		s.writer, s.reader = s.connect(0), s.connect(1)
		prefix := fmt.Sprintf("resp%d-", protocol)
		report.check(prefix+"pipeline", s.pipeline)
		if report.failed {
			break
		}
		report.check(prefix+"group", s.group)
		report.check(prefix+"info", s.info)
		report.check(prefix+"block", s.block)
		report.check(prefix+"errors", s.refusals)
	}
	if report.failed {
		return 1
	}
	return 0
}

// connect gives a client that repeats nothing, so a lost connection fails its check.
func (s *streamChecks) connect(node int) *redis.Client {
	nodes := strings.Split(os.Getenv("FLOTILLA_REDIS"), ",")
	return redis.NewClient(&redis.Options{Addr: nodes[node%len(nodes)], Protocol: s.protocol, MaxRetries: -1, ReadTimeout: time.Minute})
}

// gives compares the result of a call with the wanted one.
func gives(what string, got any, err error, want any) error {
	if err != nil {
		return fmt.Errorf("%s: %w", what, err)
	}
	if !reflect.DeepEqual(got, want) {
		return fmt.Errorf("%s: got %.200s, want %.200s", what, fmt.Sprint(got), fmt.Sprint(want))
	}
	return nil
}

func entryIDs(entries []redis.XMessage) (ids []string) {
	for _, entry := range entries {
		ids = append(ids, entry.ID)
	}
	return ids
}

func readIDs(read *redis.XStreamSliceCmd) ([]string, error) {
	if read.Err() != nil {
		return nil, read.Err()
	}
	return entryIDs(read.Val()[0].Messages), nil
}

func (s *streamChecks) take(client *redis.Client, group, name string) *redis.XStreamSliceCmd {
	return client.XReadGroup(s.ctx, &redis.XReadGroupArgs{Group: group, Consumer: name, Streams: []string{s.key, ">"}, Count: 10})
}

func (s *streamChecks) pipeline() (int, error) {
	added, err := s.writer.Pipelined(s.ctx, func(pipeline redis.Pipeliner) error {
		for number := range pipelined {
			pipeline.XAdd(s.ctx, &redis.XAddArgs{Stream: s.key, Values: []any{"number", number}})
		}
		return nil
	})
	if err != nil {
		return 0, err
	}

	var written []redis.XMessage
	for number, add := range added {
		id := add.(*redis.StringCmd).Val()
		written = append(written, redis.XMessage{ID: id, Values: map[string]any{"number": strconv.Itoa(number)}})
	}
	s.ids = entryIDs(written)
	read, err := s.reader.XRange(s.ctx, s.key, "-", "+").Result()
	return pipelined, gives("entries", read, err, written)
}

// Of three consumers, the last goes away without acknowledging.
func (s *streamChecks) group() (int, error) {
	wrong := []error{s.writer.XGroupCreate(s.ctx, s.key, "workers", "0").Err()}
	for turn, name := range []string{"ann", "bob", "eve"} {
		consumer := s.connect(turn)
		taken, err := readIDs(s.take(consumer, "workers", name))
		wrong = append(wrong, gives("the entries of "+name, taken, err, s.ids[10*turn:10*turn+10]))
		if name != "eve" {
			wrong = append(wrong, consumer.XAck(s.ctx, s.key, "workers", taken...).Err())
		}
		consumer.Close()
	}

	pending, err := s.reader.XPending(s.ctx, s.key, "workers").Result()
	owners := &redis.XPending{Count: 10, Lower: s.ids[20], Higher: s.ids[29], Consumers: map[string]int64{"eve": 10}}
	wrong = append(wrong, gives("pending", pending, err, owners))
	claim := &redis.XAutoClaimArgs{Stream: s.key, Group: "workers", Consumer: "ann", Start: "0"}
	claimed, _, err := s.reader.XAutoClaim(s.ctx, claim).Result()
	wrong = append(wrong, gives("claimed", entryIDs(claimed), err, s.ids[20:30]))
	acknowledged, err := s.reader.XAck(s.ctx, s.key, "workers", s.ids[:25]...).Result()
	return 30, errors.Join(append(wrong, gives("acknowledged", acknowledged, err, int64(5)))...)
}

// go-redis refuses a field of XINFO that it does not know.
func (s *streamChecks) info() (int, error) {
	groups, err := s.reader.XInfoGroups(s.ctx, s.key).Result()
	workers := redis.XInfoGroup{Name: "workers", Consumers: 3, Pending: 5, LastDeliveredID: s.ids[29], EntriesRead: 30, Lag: pipelined - 30}
	return 4, errors.Join(
		gives("groups", groups, err, []redis.XInfoGroup{workers}),
		s.reader.XInfoStream(s.ctx, s.key).Err(),
		s.reader.XInfoStreamFull(s.ctx, s.key, 10).Err(),
		s.reader.XInfoConsumers(s.ctx, s.key, "workers").Err(),
	)
}

func (s *streamChecks) block() (int, error) {
	waiting := make(chan *redis.XStreamSliceCmd, 1)
	go func() {
		waiting <- s.reader.XRead(s.ctx, &redis.XReadArgs{Streams: []string{s.key, s.ids[pipelined-1]}})
	}()
	timedOut := s.writer.XRead(s.ctx, &redis.XReadArgs{Streams: []string{s.key, "$"}, Block: 50 * time.Millisecond})
	id, err := s.writer.XAdd(s.ctx, &redis.XAddArgs{Stream: s.key, Values: []any{"late", 1}}).Result()
	if err != nil {
		return 0, err
	}

	woken, err := readIDs(<-waiting)
	return 2, errors.Join(gives("a read that times out", timedOut.Err(), nil, redis.Nil), gives("woken", woken, err, []string{id}))
}

func (s *streamChecks) refusals() (int, error) {
	refused := map[string]redis.Cmder{
		"BUSYGROUP Consumer Group name already exists": s.reader.XGroupCreate(s.ctx, s.key, "workers", "0"),
		"NOGROUP No such key":                          s.take(s.reader, "absent", "ann"),
		"The ID specified in XADD is equal or smaller": s.reader.Do(s.ctx, "XADD", s.key, "1-1", "a", "1"),
		"unknown command":                              s.reader.Do(s.ctx, "XFLY"),
	}
	for start, call := range refused {
		if !redis.HasErrorPrefix(call.Err(), start) {
			return 0, fmt.Errorf("%v: want the error %q", call, start)
		}
	}
	return len(refused), s.reader.Del(s.ctx, s.key).Err()
}
