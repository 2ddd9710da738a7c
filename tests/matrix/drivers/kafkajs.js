// Runs the clients of KafkaJS. matrix/driver.py describes its input and output.
const readline = require('node:readline')
const { Kafka } = require('kafkajs')

const bootstrap = process.argv[2]
const producers = new Map()
const callers = new Map()

const report = (kind, name, value, text = '') =>
  console.log([kind, name, value, text.replace(/\s+/g, ' ')].join('\t'))

const describe = error => `${error.name}: ${error.message}`

function connect(name, clientId) {
  const logCreator = () => ({ log }) => console.error(name, JSON.stringify(log))
  return new Kafka({ clientId, brokers: [bootstrap], logCreator })
}

const pairs = text => text.split(',').map(each => each.split(':'))

const answer = (name, ...words) =>
  callers.get(name)(call => report('calling', name, call), ...words).then(
    (offsets = '') => report('done', name, offsets),
    error => report('error', name, '', describe(error)),
  )

const commands = {
  processor(name, topic, clientId) {
    const producer = connect(name, clientId).producer({ transactionalId: name, idempotent: true, maxInFlightRequests: 1 })
    let connected
    callers.set(name, async (calling, end, values, offsets) => {
      await (connected ??= producer.connect())
      calling('transaction')
      const transaction = await producer.transaction()
      const messages = pairs(values).map(([partition, value]) => ({ partition: Number(partition), value }))
      // A send to several partitions can succeed without having written to those whose leader moved.
      for (const partition of new Set(messages.map(each => each.partition))) {
        calling('send')
        await transaction.send({ topic, messages: messages.filter(each => each.partition === partition) })
      }
      calling('sendOffsets')
      const partitions = pairs(offsets).map(([partition, offset]) => ({ partition: Number(partition), offset }))
      await transaction.sendOffsets({ consumerGroupId: name, topics: [{ topic, partitions }] })
      calling(end)
      await transaction[end]()
    })
  },

  admin(name, topic, clientId) {
    const admin = connect(name, clientId).admin()
    let isConnected = false
    callers.set(name, async (calling, groupId) => {
      if (!isConnected) await admin.connect()
      isConnected = true
      calling('describeCluster')
      await admin.describeCluster()
      calling('fetchOffsets')
      const topics = await admin.fetchOffsets({ groupId })
      return topics.flatMap(each => each.partitions).map(each => `${each.partition}:${each.offset}`).join(',')
    })
  },

  commit: (name, ...words) => answer(name, 'commit', ...words),
  abort: (name, ...words) => answer(name, 'abort', ...words),
  list: answer,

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
