// Measures confirmed publishes to queues: `publish nats` and `publish amqp`. `publish xadd` and `publish xreadgroup` measure
// a stream of Redis' protocol, where a batch of entries stands for one message. `publish core` measures NATS' publish
// and subscribe, and `publish setnx` Redis' SET NX.
// A window of messages is on the way at once, spread over the queues, each with a connection of its own. Prints one JSON
// object with the names of `flotilla bench`; CPU, memory and written bytes are those of --pids.

package main

import (
	"encoding/json"
	"flag"
	"fmt"
	"os"
	"sort"
	"strings"
	"time"
)

// Confirmation ends when a message is stored by a majority or, for `core`, has reached its subscriber.
type Confirmation interface{ Wait() error }

// Queue takes messages; Publish gives up to its window of confirmations before one of them has come.
type Queue interface {
	Publish(body []byte) (Confirmation, error)
	Close()
}

type options struct {
	urls            []string
	window, queues  int
	size, replicas  int
	seconds, warmUp time.Duration
	pids            []string
	batch           int
	waitAOF, flood  bool
	rotate          bool
	// Messages a second for each queue; 0 is as many as its window allows.
	rate int
	// Gives the body of the next message.
	body func() []byte
}

var runID = time.Now().UnixNano()

func queueName(number int) string {
	return fmt.Sprintf("bench-%d-%d", runID, number)
}

func main() {
	if len(os.Args) < 2 {
		fail("usage: publish nats|core|amqp|xadd|xreadgroup|setnx --urls URL,... [--batch N] [--waitaof] [--flood] [--rotate] [--rate N] [--window N] [--queues N] [--size BYTES] [--seconds N] [--pids PID,...]")
	}
	open := map[string]func(options, int) (Queue, error){
		"nats": openNats, "core": openSubject, "amqp": openAmqp, "xadd": openWriter, "xreadgroup": openGroup,
		"setnx": openKeys,
	}[os.Args[1]]
	if open == nil {
		fail("no peer " + os.Args[1])
	}
	o, run := parse(os.Args[2:]), measure
	if o.flood {
		run = flood
	}
	if o.rotate {
		open = rotating(open)
	}
	report, err := run(o, open)
	if err != nil {
		fail(err.Error())
	}
	json.NewEncoder(os.Stdout).Encode(report)
}

func parse(arguments []string) options {
	flags := flag.NewFlagSet("publish", flag.ExitOnError)
	urls, pids := flags.String("urls", "", ""), flags.String("pids", "", "")
	window, queues := flags.Int("window", 1, ""), flags.Int("queues", 1, "")
	size, replicas := flags.Int("size", 1024, ""), flags.Int("replicas", 3, "")
	seconds, warmUp := flags.Int("seconds", 10, ""), flags.Int("warm-up", 1, "")
	batch, waitAOF := flags.Int("batch", 1, ""), flags.Bool("waitaof", false, "")
	flood, rate := flags.Bool("flood", false, ""), flags.Int("rate", 0, "")
	rotate := flags.Bool("rotate", false, "")
	flags.Parse(arguments)
	o := options{urls: strings.Split(*urls, ","), window: *window, queues: min(*queues, *window), size: *size, replicas: *replicas}
	o.seconds, o.warmUp = time.Duration(*seconds)*time.Second, time.Duration(*warmUp)*time.Second
	o.batch, o.waitAOF, o.flood, o.rate = *batch, *waitAOF, *flood, *rate
	o.rotate = *rotate
	o.body = randomBodies(o.size)
	if *pids != "" {
		o.pids = strings.Split(*pids, ",")
	}
	return o
}

func fail(text string) {
	fmt.Fprintln(os.Stderr, text)
	os.Exit(1)
}

// sent is a message whose confirmation has not come yet.
type sent struct {
	at           time.Time
	confirmation Confirmation
}

// worker keeps one queue's share of the window full from `begin` to `end` and gives the latencies confirmed between.
// With a rate, a latency runs from the moment when its message is due, and counts if that is between the two.
func worker(queue Queue, share, rate int, body func() []byte, begin, end time.Time) ([]time.Duration, error) {
	onTheWay := make(chan sent, share)
	failure := make(chan error, 1)
	slots := make(chan struct{}, share)
	go func() {
		defer close(onTheWay)
		for due := time.Now(); time.Now().Before(end); {
			slots <- struct{}{}
			at := time.Now()
			if rate > 0 {
				time.Sleep(time.Until(due))
				at, due = due, due.Add(time.Second/time.Duration(rate))
			}
			confirmation, err := queue.Publish(body())
			if err != nil {
				failure <- err
				return
			}
			onTheWay <- sent{at, confirmation}
		}
	}()
	var latencies []time.Duration
	for message := range onTheWay {
		if err := message.confirmation.Wait(); err != nil {
			return nil, err
		}
		now := time.Now()
		counted := now
		if rate > 0 {
			counted = message.at
		}
		if counted.After(begin) && counted.Before(end) {
			latencies = append(latencies, now.Sub(message.at))
		}
		<-slots
	}
	select {
	case err := <-failure:
		return nil, err
	default:
		return latencies, nil
	}
}

func measure(o options, open func(options, int) (Queue, error)) (map[string]any, error) {
	queues := make([]Queue, o.queues)
	for number := range queues {
		queue, err := open(o, number)
		if err != nil {
			return nil, err
		}
		defer queue.Close()
		queues[number] = queue
	}
	begin := time.Now().Add(o.warmUp)
	end := begin.Add(o.seconds)
	type outcome struct {
		latencies []time.Duration
		err       error
	}
	outcomes := make(chan outcome)
	for number, queue := range queues {
		share := o.window / o.queues
		if number < o.window%o.queues {
			share++
		}
		go func() {
			latencies, err := worker(queue, share, o.rate, o.body, begin, end)
			outcomes <- outcome{latencies, err}
		}()
	}
	time.Sleep(time.Until(begin))
	before := look(o.pids)
	time.Sleep(time.Until(end))
	after := look(o.pids)
	var latencies []time.Duration
	for range queues {
		outcome := <-outcomes
		if outcome.err != nil {
			return nil, outcome.err
		}
		latencies = append(latencies, outcome.latencies...)
	}
	return report(o, latencies, before, after), nil
}

func report(o options, latencies []time.Duration, before, after usage) map[string]any {
	sort.Slice(latencies, func(i, j int) bool { return latencies[i] < latencies[j] })
	quantile := func(share float64) float64 {
		if len(latencies) == 0 {
			return 0
		}
		return float64(latencies[int(share*float64(len(latencies)-1))].Microseconds()) / 1000
	}
	records := len(latencies) * o.batch
	bytes := float64(records * o.size)
	return map[string]any{
		"records_per_s":    float64(records) / o.seconds.Seconds(),
		"mb_per_s":         bytes / 1e6 / o.seconds.Seconds(),
		"p50_ms":           quantile(0.5),
		"p99_ms":           quantile(0.99),
		"max_ms":           quantile(1),
		"cpu_s_per_gb":     (after.cpuSeconds - before.cpuSeconds) / max(bytes, 1) * 1e9,
		"cores":            (after.cpuSeconds - before.cpuSeconds) / o.seconds.Seconds(),
		"rss_mib_sum":      after.rssMiB,
		"written_per_byte": (after.written - before.written) / max(bytes, 1),
	}
}
