// For each line of input, sends that value to partitions 0 and 1 in one call of KafkaJS, and prints it once that succeeds.
const readline = require('node:readline')
const { Kafka, logLevel } = require('kafkajs')

async function main(bootstrap, topic) {
  const producer = new Kafka({ brokers: [bootstrap], logLevel: logLevel.NOTHING }).producer()
  await producer.connect()
  for await (const line of readline.createInterface({ input: process.stdin })) {
    await producer.send({ topic, messages: [0, 1].map(partition => ({ partition, value: `${line}.${partition}` })) })
    console.log(line)
  }
  await producer.disconnect()
}

main(...process.argv.slice(2))
