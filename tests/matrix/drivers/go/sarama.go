package main

import (
	"context"
	"log"
	"time"

	"github.com/IBM/sarama"
)

func init() {
	sarama.Logger = log.Default()
}

func produceWithSarama(c client, records <-chan record) {
	config := sarama.NewConfig()
	config.ClientID = c.id
	config.Producer.Return.Successes = true
	config.Producer.Partitioner = sarama.NewManualPartitioner
	producer, err := sarama.NewAsyncProducer([]string{c.bootstrap}, config)
	check(err)
	go func() {
		for {
			select {
			case message := <-producer.Successes():
				c.sent(message.Metadata.(string), nil)
			case failure := <-producer.Errors():
				c.sent(failure.Msg.Metadata.(string), failure.Err)
			}
		}
	}()
	for r := range records {
		producer.Input() <- &sarama.ProducerMessage{
			Topic:     c.topic,
			Partition: int32(r.partition),
			Value:     sarama.StringEncoder(r.value),
			Metadata:  r.value,
		}
	}
}

func consumeWithSarama(c client) {
	config := sarama.NewConfig()
	config.ClientID = c.id
	config.RackID = c.rack
	config.Consumer.Offsets.Initial = sarama.OffsetOldest
	group, err := sarama.NewConsumerGroup([]string{c.bootstrap}, c.name, config)
	check(err)
	// Consume returns at the end of each session.
	for ; ; time.Sleep(100 * time.Millisecond) {
		c.saw(group.Consume(context.Background(), []string{c.topic}, saramaMember{c}))
	}
}

type saramaMember struct{ client }

func (saramaMember) Setup(sarama.ConsumerGroupSession) error   { return nil }
func (saramaMember) Cleanup(sarama.ConsumerGroupSession) error { return nil }

func (member saramaMember) ConsumeClaim(session sarama.ConsumerGroupSession, claim sarama.ConsumerGroupClaim) error {
	for message := range claim.Messages() {
		member.read(message.Value)
		session.MarkMessage(message, "")
	}
	return nil
}
