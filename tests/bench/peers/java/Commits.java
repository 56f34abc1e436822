// Producers commit one small transaction after the other, with one record for each partition of a topic. One
// read_committed consumer notes the time from the begin of each transaction until it has all of its records.

import java.nio.ByteBuffer;
import java.util.ArrayList;
import java.util.Arrays;
import java.util.List;
import java.util.Random;
import java.util.concurrent.CountDownLatch;
import java.util.concurrent.atomic.AtomicLong;
import java.util.stream.IntStream;
import org.apache.kafka.clients.consumer.ConsumerRecord;
import org.apache.kafka.clients.consumer.KafkaConsumer;
import org.apache.kafka.clients.producer.ProducerRecord;

final class Commits {
  /** The consumer's default. A server that wakes no fetch at a commit shows it as latency. */
  private static final int FETCH_WAIT_MS = 500;

  private record Readable(long began, long nanos) {}

  private final Servers servers;
  private final String topic;
  private final int level;
  private final KafkaConsumer<byte[], byte[]> consumer;
  private final int partitions;
  /** The number of transactions read, by producer and partition. */
  private final int[][] read;
  private final List<Readable> readable = new ArrayList<>();
  private final AtomicLong commits = new AtomicLong();
  private volatile boolean isOver;

  Commits(Servers servers, String topic, int producers, int level) {
    this.servers = servers;
    this.topic = topic;
    this.level = level;
    consumer = servers.consumer(topic, "read_committed", FETCH_WAIT_MS);
    partitions = consumer.assignment().size();
    read = new int[producers][partitions];
  }

  /** Warms up for half of `seconds`, from the moment when every producer has committed once. */
  void run(int seconds) throws Exception {
    var starting = new CountDownLatch(read.length);
    List<Thread> producers = IntStream.range(0, read.length).mapToObj(n -> start(() -> produce(n, starting))).toList();
    Thread reader = start(() -> new Reading(consumer, this::note).readAll(
        () -> isOver && producers.stream().noneMatch(Thread::isAlive) ? commits.get() * partitions : Long.MAX_VALUE));
    starting.await();
    Thread.sleep(seconds * 500L);

    System.out.println("begin");
    long begin = System.nanoTime();
    long before = commits.get();
    Thread.sleep(seconds * 1000L);
    long count = commits.get() - before;
    long end = System.nanoTime();
    System.out.println("end");

    isOver = true;
    reader.join();
    checkProtocol();
    report(count, begin, end);
  }

  private static Thread start(Runnable work) {
    Thread thread = new Thread(work);
    thread.start();
    return thread;
  }

  private String transactionalId(int producer) {
    return topic + "-" + producer;
  }

  private void produce(int number, CountDownLatch starting) {
    var producer = servers.producer(transactionalId(number));
    byte[] value = new byte[Servers.RECORD_BYTES];
    new Random().nextBytes(value);

    for (int transaction = 0; !isOver; transaction++) {
      ByteBuffer.wrap(value).putInt(number).putInt(transaction).putLong(System.nanoTime());
      producer.beginTransaction();
      for (int partition = 0; partition < partitions; partition++) {
        producer.send(new ProducerRecord<>(topic, partition, null, value));
      }
      // Without this, the client's EndTxn can overtake its first batch
      // (docs/develop/transactions.md#known-client-bugs).
      producer.flush();
      producer.commitTransaction();

      commits.incrementAndGet();
      if (transaction == 0) {
        starting.countDown();
      }
    }
  }

  private void note(ConsumerRecord<byte[], byte[]> record) {
    ByteBuffer value = ByteBuffer.wrap(record.value());
    int[] ofProducer = read[value.getInt()];
    int transaction = value.getInt();
    long began = value.getLong();

    Main.expect("the transaction of a record", transaction, ofProducer[record.partition()]++);
    if (Arrays.stream(ofProducer).allMatch(count -> count > transaction)) {
      readable.add(new Readable(began, System.nanoTime() - began));
    }
  }

  /** Only in TV2 does a commit raise the epoch, so the epochs show which protocol the producers spoke. */
  private void checkProtocol() throws Exception {
    List<String> ids = IntStream.range(0, read.length).mapToObj(this::transactionalId).toList();
    for (var described : servers.admin().describeTransactions(ids).all().get().values()) {
      if ((described.producerEpoch() > 0) != (level >= Servers.TV2)) {
        throw new AssertionError("a producer has epoch " + described.producerEpoch() + " at level " + level);
      }
    }
  }

  /** The latencies are those of the transactions that were under way in the measured time, so a stall counts. */
  private void report(long count, long begin, long end) {
    double[] ms = readable.stream().filter(one -> one.began < end && one.began + one.nanos > begin)
        .mapToDouble(one -> one.nanos / 1e6).sorted().toArray();
    System.out.printf("{\"count\": %d, \"records_per_s\": %f, \"p50_ms\": %f, \"p99_ms\": %f}%n",
        count, count * 1e9 / (end - begin), ms[ms.length / 2], ms[ms.length * 99 / 100]);
  }
}
