package main

import (
	"context"
	"errors"
	"log"
	"time"

	"github.com/segmentio/kafka-go"
)

const commitInterval = 5 * time.Second

func kafkaGoLogger(c client) kafka.LoggerFunc {
	return func(format string, values ...any) { log.Printf(c.name+" "+format, values...) }
}

func produceWithKafkaGo(c client, records <-chan record) {
	writer := &kafka.Writer{
		Addr:      kafka.TCP(c.bootstrap),
		Topic:     c.topic,
		Transport: &kafka.Transport{ClientID: c.id},
		Balancer:  kafka.BalancerFunc(func(m kafka.Message, _ ...int) int { return m.WriterData.(int) }),
		// By default, nothing is acknowledged.
		RequiredAcks: kafka.RequireAll,
		ErrorLogger:  kafkaGoLogger(c),
	}
	for r := range records {
		message := kafka.Message{Value: []byte(r.value), WriterData: r.partition}
		go func() { c.sent(r.value, writer.WriteMessages(context.Background(), message)) }()
	}
}

func newKafkaGoAdmin(c client) (admin, error) {
	made := &kafka.Client{Addr: kafka.TCP(c.bootstrap), Transport: &kafka.Transport{ClientID: c.id}}
	return func(group string) (map[int32]int64, error) {
		if _, err := made.Metadata(c.callingWithTimeOut("Metadata"), &kafka.MetadataRequest{Topics: []string{c.topic}}); err != nil {
			return nil, err
		}
		found, err := made.OffsetFetch(c.callingWithTimeOut("OffsetFetch"), &kafka.OffsetFetchRequest{GroupID: group})
		if err != nil {
			return nil, err
		}
		offsets, err := map[int32]int64{}, found.Error
		for _, partitions := range found.Topics {
			for _, each := range partitions {
				offsets[int32(each.Partition)], err = each.CommittedOffset, errors.Join(err, each.Error)
			}
		}
		return offsets, err
	}, nil
}

func consumeWithKafkaGo(c client) {
	dialer := *kafka.DefaultDialer
	dialer.ClientID = c.id
	reader := kafka.NewReader(kafka.ReaderConfig{
		Brokers:     []string{c.bootstrap},
		GroupID:     c.name,
		Topic:       c.topic,
		Dialer:      &dialer,
		ErrorLogger: kafkaGoLogger(c),
	})
	// ReadMessage would commit every message, and drop one whose commit fails.
	var uncommitted []kafka.Message
	for committed := time.Now(); ; {
		message, err := reader.FetchMessage(context.Background())
		if err != nil {
			c.saw(err)
			time.Sleep(100 * time.Millisecond)
			continue
		}
		c.read(message.Value)
		uncommitted = append(uncommitted, message)
		if time.Since(committed) > commitInterval {
			c.saw(reader.CommitMessages(context.Background(), uncommitted...))
			uncommitted, committed = nil, time.Now()
		}
	}
}
