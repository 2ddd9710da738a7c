package main

import (
	"context"
	"encoding/json"
	"net/http"
	"net/url"
	"os"
	"time"

	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/sasl/oauth"
)

func newFranz(c client, options ...kgo.Opt) *kgo.Client {
	logger := kgo.BasicLogger(os.Stderr, kgo.LogLevelInfo, func() string {
		return time.Now().Format("15:04:05.000 ") + c.name + " "
	})
	options = append(options, kgo.SeedBrokers(c.bootstrap), kgo.ClientID(c.id), kgo.WithLogger(logger))
	if os.Getenv("OAUTH_TOKEN_URL") != "" {
		options = append(options, kgo.SASL(oauth.Oauth(newToken)))
	}
	made, err := kgo.NewClient(options...)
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

func consumeWithFranz(c client) {
	consumer := newFranz(c, kgo.ConsumerGroup(c.name), kgo.ConsumeTopics(c.topic), kgo.Rack(c.rack))
	for {
		fetches := consumer.PollFetches(context.Background())
		fetches.EachError(func(_ string, _ int32, err error) { c.saw(err) })
		fetches.EachRecord(func(r *kgo.Record) { c.read(r.Value) })
	}
}
