package main

import (
	"context"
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
