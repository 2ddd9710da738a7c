package main

import (
	"context"
	"os"
	"time"

	"github.com/twmb/franz-go/pkg/kgo"
)

func newFranz(c client, options ...kgo.Opt) *kgo.Client {
	logger := kgo.BasicLogger(os.Stderr, kgo.LogLevelInfo, func() string {
		return time.Now().Format("15:04:05.000 ") + c.name + " "
	})
	options = append(options, kgo.SeedBrokers(c.bootstrap), kgo.ClientID(c.id), kgo.WithLogger(logger))
	made, err := kgo.NewClient(options...)
	check(err)
	return made
}

func produceWithFranz(c client, records <-chan record) {
	producer := newFranz(c, kgo.RecordPartitioner(kgo.ManualPartitioner()))
	for r := range records {
		message := &kgo.Record{Topic: c.topic, Partition: int32(r.partition), Value: []byte(r.value)}
		producer.Produce(context.Background(), message, func(_ *kgo.Record, err error) { c.sent(r.value, err) })
	}
}

func consumeWithFranz(c client) {
	consumer := newFranz(c, kgo.ConsumerGroup(c.name), kgo.ConsumeTopics(c.topic), kgo.Rack(c.rack))
	for {
		fetches := consumer.PollFetches(context.Background())
		fetches.EachError(func(_ string, _ int32, err error) { c.saw(err) })
		fetches.EachRecord(func(r *kgo.Record) { c.read(r.Value) })
	}
}
