// Command driver runs the clients of one Go library.
// matrix/driver.py describes its input and output.
package main

import (
	"bufio"
	"context"
	"fmt"
	"log"
	"os"
	"strconv"
	"strings"
	"time"
)

const timeOut = 20 * time.Second

type client struct {
	bootstrap, name, topic, id, rack string
}

type record struct {
	partition int
	value     string
}

type transaction struct {
	shouldCommit bool
	records      []record
	offsets      map[int32]int64
}

type (
	processor func(transaction) error
	admin     func(group string) (map[int32]int64, error)
)

type library struct {
	produce      func(client, <-chan record)
	consume      func(client)
	newProcessor func(client) (processor, error)
	newAdmin     func(client) (admin, error)
}

var libraries = map[string]library{
	"franz-go": {produceWithFranz, consumeWithFranz, newFranzProcessor, newFranzAdmin},
	"sarama":   {produceWithSarama, consumeWithSarama, newSaramaProcessor, newSaramaAdmin},
	"kafka-go": {produceWithKafkaGo, consumeWithKafkaGo, nil, newKafkaGoAdmin},
}

func main() {
	log.SetFlags(log.Ltime | log.Lmicroseconds)
	chosen, bootstrap := libraries[os.Args[1]], os.Args[2]
	queues := map[string]chan record{}
	commands := map[string]chan []string{}
	for input := bufio.NewScanner(os.Stdin); input.Scan(); {
		words := strings.Split(input.Text(), "\t")
		name := words[1]
		switch words[0] {
		case "producer":
			queues[name] = make(chan record, 1<<16)
			go chosen.produce(client{bootstrap, name, words[2], words[3], words[4]}, queues[name])
		case "consumer":
			go chosen.consume(client{bootstrap, name, words[2], words[3], words[4]})
		case "processor", "admin":
			commands[name] = make(chan []string, 1)
			go chosen.answer(client{bootstrap, name, words[2], words[3], words[4]}, commands[name])
		case "commit", "abort", "list":
			commands[name] <- words
		case "send":
			partition, err := strconv.Atoi(words[2])
			check(err)
			queues[name] <- record{partition, words[3]}
		}
	}
}

// answer creates the client for its first command, so that a failure to connect is an answer too.
func (l library) answer(c client, commands <-chan []string) {
	var process processor
	var list admin
	for words := range commands {
		var offsets map[int32]int64
		var err error
		if words[0] == "list" {
			if list == nil {
				list, err = l.newAdmin(c)
			}
			if err == nil {
				offsets, err = list(words[2])
			}
		} else {
			if process == nil {
				process, err = l.newProcessor(c)
			}
			if err == nil {
				err = process(parseTransaction(words))
			}
		}
		if err != nil {
			c.saw(err)
			continue
		}
		var pairs []string
		for partition, offset := range offsets {
			pairs = append(pairs, fmt.Sprintf("%d:%d", partition, offset))
		}
		c.report("done", strings.Join(pairs, ","), "")
	}
}

func parseTransaction(words []string) transaction {
	t := transaction{words[0] == "commit", parsePairs(words[2]), map[int32]int64{}}
	for _, pair := range parsePairs(words[3]) {
		offset, err := strconv.ParseInt(pair.value, 10, 64)
		check(err)
		t.offsets[int32(pair.partition)] = offset
	}
	return t
}

func parsePairs(text string) (pairs []record) {
	for each := range strings.SplitSeq(text, ",") {
		number, value, _ := strings.Cut(each, ":")
		partition, err := strconv.Atoi(number)
		check(err)
		pairs = append(pairs, record{partition, value})
	}
	return pairs
}

func (c client) calling(call string) {
	c.report("calling", call, "")
}

// callingWithTimeOut returns the context for that call.
func (c client) callingWithTimeOut(call string) context.Context {
	c.report("calling", call, fmt.Sprint(timeOut.Seconds()))
	ctx, cancel := context.WithCancel(context.Background())
	time.AfterFunc(timeOut, cancel)
	return ctx
}

func (c client) report(kind, value, text string) {
	fmt.Printf("%s\t%s\t%s\t%s\n", kind, c.name, value, strings.Join(strings.Fields(text), " "))
}

func (c client) sent(value string, err error) {
	if err == nil {
		c.report("acked", value, "")
	} else {
		c.report("error", value, err.Error())
	}
}

func (c client) read(value []byte) {
	c.report("read", string(value), "")
}

func (c client) saw(err error) {
	if err != nil {
		c.report("error", "", err.Error())
	}
}

func check(err error) {
	if err != nil {
		log.Fatal(err)
	}
}
