// Runs the producers and consumers of KafkaJS. matrix/fleet.py describes its input and output.
const readline = require('node:readline')
const { Kafka } = require('kafkajs')

const bootstrap = process.argv[2]
const producers = new Map()

const report = (kind, name, value, text = '') =>
  console.log([kind, name, value, text.replace(/\s+/g, ' ')].join('\t'))

const describe = error => `${error.name}: ${error.message}`

function connect(name, clientId) {
  const logCreator = () => ({ log }) => console.error(name, JSON.stringify(log))
  return new Kafka({ clientId, brokers: [bootstrap], logCreator })
}

const commands = {
  producer(name, topic, clientId) {
    const producer = connect(name, clientId).producer()
    const connected = producer.connect()
    producers.set(name, message => connected.then(() => producer.send({ topic, messages: [message] })))
  },

  async consumer(name, topic, clientId, rackId) {
    const consumer = connect(name, clientId).consumer({ groupId: name, rackId })
    // After any other crash, the consumer restarts without the application.
    consumer.on(consumer.events.CRASH, ({ payload }) => {
      if (!payload.restart) report('error', name, '', describe(payload.error))
    })
    await consumer.connect()
    await consumer.subscribe({ topic, fromBeginning: true })
    await consumer.run({ eachMessage: async ({ message }) => report('read', name, message.value) })
  },

  send(name, partition, value) {
    producers.get(name)({ partition: Number(partition), value }).then(
      () => report('acked', name, value),
      error => report('error', name, value, describe(error)),
    )
  },
}

readline
  .createInterface({ input: process.stdin })
  .on('line', line => {
    const [command, ...words] = line.split('\t')
    commands[command](...words)
  })
  .on('close', () => process.exit())
