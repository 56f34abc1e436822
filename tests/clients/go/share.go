// A worker of a share group for python/share_workers.py, which describes its lines: `clients share-worker GROUP TOPIC`.

package main

import (
	"context"
	"fmt"
	"io"
	"os"
	"sync"
	"time"

	"github.com/twmb/franz-go/pkg/kgo"
)

func shareWorkerCommand(group, topic string) {
	// The topic has one partition, and the worker waits for each round's results.
	var lock sync.Mutex
	var refusal error
	noteRefusal := func(_ *kgo.Client, results kgo.ShareAckResults) {
		lock.Lock()
		defer lock.Unlock()
		for _, result := range results {
			if result.Err != nil {
				refusal = result.Err
			}
		}
	}
	client, err := newKgo(kgo.ShareGroup(group), kgo.ConsumeTopics(topic), kgo.ShareMaxRecords(10),
		kgo.ShareMaxRecordsStrict(), kgo.ShareAckCallback(noteRefusal))
	if err != nil {
		fail(err.Error())
	}
	go func() {
		_, _ = io.Copy(io.Discard, os.Stdin)
		os.Exit(0)
	}()

	for {
		fetches := client.PollFetches(context.Background())
		fetches.EachError(func(_ string, _ int32, err error) { fmt.Printf("# %v\n", err) })
		accepted := workOn(fetches.Records())
		if err := client.FlushAcks(context.Background()); err != nil {
			fail(err.Error())
		}

		lock.Lock()
		if refusal == nil {
			fmt.Print(accepted)
		} else {
			fmt.Printf("# %v\n", refusal)
		}
		refusal = nil
		lock.Unlock()
	}
}

// workOn returns the lines to print once the broker has confirmed the acknowledgements.
func workOn(records []*kgo.Record) (accepted string) {
	for _, record := range records {
		fmt.Printf("got %s %d\n", record.Value, record.DeliveryCount())
		time.Sleep(5 * time.Millisecond)
		if record.Offset%10 == 0 && record.DeliveryCount() == 1 {
			record.Ack(kgo.AckRelease)
			continue
		}
		record.Ack(kgo.AckAccept)
		accepted += fmt.Sprintf("accepted %s %d\n", record.Value, record.DeliveryCount())
	}
	return accepted
}
