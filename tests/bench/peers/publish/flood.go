// With --flood, the program is the neighbour of a quiet client: it prints `begin` once it is warm, keeps its window full
// until its input ends, and reports what was confirmed between.

package main

import (
	"fmt"
	"io"
	"os"
	"sync/atomic"
	"time"
)

func flood(o options, open func(options, int) (Queue, error)) (map[string]any, error) {
	queue, err := open(o, 0)
	if err != nil {
		return nil, err
	}
	defer queue.Close()

	var confirmed atomic.Int64
	result := make(chan float64, 1)
	go func() {
		time.Sleep(o.warmUp)
		confirmed.Store(0)
		begin := time.Now()
		fmt.Println("begin")
		io.Copy(io.Discard, os.Stdin)
		result <- float64(confirmed.Load()) * float64(o.batch*o.size) / 1e6 / time.Since(begin).Seconds()
	}()

	var onTheWay []Confirmation
	for len(result) == 0 {
		confirmation, err := queue.Publish(o.body())
		if onTheWay = append(onTheWay, confirmation); err == nil && len(onTheWay) == o.window {
			err, onTheWay = onTheWay[0].Wait(), onTheWay[1:]
			confirmed.Add(1)
		}
		if err != nil {
			return nil, err
		}
	}
	return map[string]any{"mb_per_s": <-result}, nil
}
