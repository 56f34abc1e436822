// A client at a queue's leader saves a round trip, and the systems place their leaders differently. With --rotate, each
// publisher spends an equal part of the measured time at every node, so the placement does not decide the result.

package main

import "time"

// rotatingQueue has a connection to one queue through each node.
type rotatingQueue struct {
	connections []Queue
	period      time.Duration
	began       time.Time
}

func rotating(open func(options, int) (Queue, error)) func(options, int) (Queue, error) {
	return func(o options, number int) (Queue, error) {
		queue := &rotatingQueue{period: o.seconds / time.Duration(len(o.urls))}
		for step := range o.urls {
			atNode := o
			atNode.urls = []string{o.urls[(number+step)%len(o.urls)]}
			connection, err := open(atNode, number)
			if err != nil {
				return nil, err
			}
			queue.connections = append(queue.connections, connection)
		}
		return queue, nil
	}
}

func (q *rotatingQueue) Publish(body []byte) (Confirmation, error) {
	if q.began.IsZero() {
		q.began = time.Now()
	}
	step := int(time.Since(q.began) / q.period)
	return q.connections[step%len(q.connections)].Publish(body)
}

func (q *rotatingQueue) Close() {
	for _, connection := range q.connections {
		connection.Close()
	}
}
