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

// Sarama keeps the offsets until the commit, so it sends none in a transaction that aborts.
func newSaramaProcessor(c client) (processor, error) {
	config := sarama.NewConfig()
	config.ClientID = c.id
	config.Producer.Return.Successes = true
	config.Producer.Partitioner = sarama.NewManualPartitioner
	config.Producer.Transaction.ID = c.name
	// Transactions require these three.
	config.Producer.Idempotent = true
	config.Producer.RequiredAcks = sarama.WaitForAll
	config.Net.MaxOpenRequests = 1
	producer, err := sarama.NewSyncProducer([]string{c.bootstrap}, config)
	if err != nil {
		return nil, err
	}
	return func(t transaction) error {
		if err := producer.BeginTxn(); err != nil {
			return err
		}
		var messages []*sarama.ProducerMessage
		for _, r := range t.records {
			messages = append(messages, &sarama.ProducerMessage{Topic: c.topic, Partition: int32(r.partition), Value: sarama.StringEncoder(r.value)})
		}
		c.calling("SendMessages")
		if err := producer.SendMessages(messages); err != nil {
			return err
		}
		var offsets []*sarama.PartitionOffsetMetadata
		for partition, offset := range t.offsets {
			offsets = append(offsets, &sarama.PartitionOffsetMetadata{Partition: partition, Offset: offset, LeaderEpoch: -1})
		}
		if err := producer.AddOffsetsToTxn(map[string][]*sarama.PartitionOffsetMetadata{c.topic: offsets}, c.name); err != nil {
			return err
		}
		if t.shouldCommit {
			c.calling("CommitTxn")
			return producer.CommitTxn()
		}
		c.calling("AbortTxn")
		return producer.AbortTxn()
	}, nil
}

func newSaramaAdmin(c client) (admin, error) {
	config := sarama.NewConfig()
	config.ClientID = c.id
	made, err := sarama.NewClusterAdmin([]string{c.bootstrap}, config)
	if err != nil {
		return nil, err
	}
	return func(group string) (map[int32]int64, error) {
		c.calling("DescribeCluster")
		if _, _, err := made.DescribeCluster(); err != nil {
			return nil, err
		}
		c.calling("ListConsumerGroupOffsets")
		found, err := made.ListConsumerGroupOffsets(group, nil)
		if err != nil {
			return nil, err
		}
		offsets := map[int32]int64{}
		for _, partitions := range found.Blocks {
			for partition, each := range partitions {
				if each.Err != sarama.ErrNoError {
					return nil, each.Err
				}
				offsets[partition] = each.Offset
			}
		}
		return offsets, nil
	}, nil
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
