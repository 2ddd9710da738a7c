package main

import (
	"context"
	"encoding/json"
	"errors"
	"net/http"
	"net/url"
	"os"
	"sync"
	"time"

	"github.com/twmb/franz-go/pkg/kadm"
	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/kmsg"
	"github.com/twmb/franz-go/pkg/sasl/oauth"
)

func franzOptions(c client, options ...kgo.Opt) []kgo.Opt {
	logger := kgo.BasicLogger(os.Stderr, kgo.LogLevelInfo, func() string {
		return time.Now().Format("15:04:05.000 ") + c.name + " "
	})
	options = append(options, kgo.SeedBrokers(c.bootstrap), kgo.ClientID(c.id), kgo.WithLogger(logger))
	if os.Getenv("OAUTH_TOKEN_URL") != "" {
		options = append(options, kgo.SASL(oauth.Oauth(newToken)))
	}
	return options
}

func newFranz(c client, options ...kgo.Opt) *kgo.Client {
	made, err := kgo.NewClient(franzOptions(c, options...)...)
	check(err)
	return made
}

// newToken uses the client-credentials grant. The URL has the client's id and secret.
func newToken(context.Context) (oauth.Auth, error) {
	provider := http.Client{Timeout: 30 * time.Second}
	response, err := provider.PostForm(os.Getenv("OAUTH_TOKEN_URL"), url.Values{"grant_type": {"client_credentials"}})
	if err != nil {
		return oauth.Auth{}, err
	}
	defer response.Body.Close()
	var answer struct {
		Token string `json:"access_token"`
	}
	err = json.NewDecoder(response.Body).Decode(&answer)
	return oauth.Auth{Token: answer.Token}, err
}

func produceWithFranz(c client, records <-chan record) {
	producer := newFranz(c, kgo.RecordPartitioner(kgo.ManualPartitioner()))
	for r := range records {
		message := &kgo.Record{Topic: c.topic, Partition: int32(r.partition), Value: []byte(r.value)}
		producer.Produce(context.Background(), message, func(_ *kgo.Record, err error) { c.sent(r.value, err) })
	}
}

// Only a member of the group can send offsets, and it sends them as part of a commit.
func newFranzProcessor(c client) (processor, error) {
	joined := make(chan struct{})
	join := sync.OnceFunc(func() { close(joined) })
	session, err := kgo.NewGroupTransactSession(franzOptions(c,
		kgo.TransactionalID(c.name),
		kgo.RecordPartitioner(kgo.ManualPartitioner()),
		kgo.ConsumerGroup(c.name),
		kgo.ConsumeTopics(c.topic),
		kgo.OnPartitionsAssigned(func(context.Context, *kgo.Client, map[string][]int32) { join() }),
	)...)
	if err != nil {
		return nil, err
	}
	<-joined
	return func(t transaction) error {
		if err := session.Begin(); err != nil {
			return err
		}
		var messages []*kgo.Record
		for _, r := range t.records {
			messages = append(messages, &kgo.Record{Topic: c.topic, Partition: int32(r.partition), Value: []byte(r.value)})
		}
		c.calling("ProduceSync")
		if err := session.ProduceSync(context.Background(), messages...).FirstErr(); err != nil {
			return err
		}
		withOffsets := kgo.PreTxnCommitFnContext(context.Background(), func(request *kmsg.TxnOffsetCommitRequest) error {
			topic := kmsg.NewTxnOffsetCommitRequestTopic()
			topic.Topic = c.topic
			for partition, offset := range t.offsets {
				each := kmsg.NewTxnOffsetCommitRequestTopicPartition()
				each.Partition, each.Offset = partition, offset
				topic.Partitions = append(topic.Partitions, each)
			}
			request.Topics = []kmsg.TxnOffsetCommitRequestTopic{topic}
			return nil
		})
		c.calling("End")
		hasCommitted, err := session.End(withOffsets, kgo.TransactionEndTry(t.shouldCommit))
		if err == nil && hasCommitted != t.shouldCommit {
			return errors.New("the session aborted instead")
		}
		return err
	}, nil
}

func newFranzAdmin(c client) (admin, error) {
	made := kadm.NewClient(newFranz(c))
	return func(group string) (map[int32]int64, error) {
		if _, err := made.BrokerMetadata(c.callingWithTimeOut("BrokerMetadata")); err != nil {
			return nil, err
		}
		found, err := made.FetchOffsets(c.callingWithTimeOut("FetchOffsets"), group)
		offsets := map[int32]int64{}
		found.Each(func(each kadm.OffsetResponse) { offsets[each.Partition] = each.At })
		return offsets, errors.Join(err, found.Error())
	}, nil
}

func consumeWithFranz(c client) {
	consumer := newFranz(c, kgo.ConsumerGroup(c.name), kgo.ConsumeTopics(c.topic), kgo.Rack(c.rack))
	for {
		fetches := consumer.PollFetches(context.Background())
		fetches.EachError(func(_ string, _ int32, err error) { c.saw(err) })
		fetches.EachRecord(func(r *kgo.Record) { c.read(r.Value) })
	}
}
