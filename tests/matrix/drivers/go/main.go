// Command driver runs the producers and consumers of one Go library.
// matrix/fleet.py describes its input and output.
package main

import (
	"bufio"
	"fmt"
	"log"
	"os"
	"strconv"
	"strings"
)

type client struct {
	bootstrap, name, topic, id, rack string
}

type record struct {
	partition int
	value     string
}

type library struct {
	produce func(client, <-chan record)
	consume func(client)
}

var libraries = map[string]library{
	"franz-go": {produceWithFranz, consumeWithFranz},
	"sarama":   {produceWithSarama, consumeWithSarama},
	"kafka-go": {produceWithKafkaGo, consumeWithKafkaGo},
}

func main() {
	log.SetFlags(log.Ltime | log.Lmicroseconds)
	chosen, bootstrap := libraries[os.Args[1]], os.Args[2]
	queues := map[string]chan record{}
	for input := bufio.NewScanner(os.Stdin); input.Scan(); {
		words := strings.Split(input.Text(), "\t")
		name := words[1]
		switch words[0] {
		case "producer":
			queues[name] = make(chan record, 1<<16)
			go chosen.produce(client{bootstrap, name, words[2], words[3], words[4]}, queues[name])
		case "consumer":
			go chosen.consume(client{bootstrap, name, words[2], words[3], words[4]})
		case "send":
			partition, err := strconv.Atoi(words[2])
			check(err)
			queues[name] <- record{partition, words[3]}
		}
	}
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
