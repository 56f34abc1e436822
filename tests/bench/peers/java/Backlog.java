// Topics that are read after they were written: one with every tenth transaction aborted, and ProducerPerformance's.

import java.nio.ByteBuffer;
import org.apache.kafka.clients.consumer.KafkaConsumer;
import org.apache.kafka.clients.producer.ProducerRecord;

final class Backlog {
  private static final int TRANSACTIONS = 200;
  /** A transaction's records in each partition. Each record begins with its position among those of its partition. */
  private static final int RUN = 200;
  private static final int ABORT_EVERY = 10;
  /** A fetch that waits at the end of the log delays the next pass. */
  private static final int FETCH_WAIT_MS = 10;

  private Backlog() {}

  private static boolean isAborted(int transaction) {
    return transaction % ABORT_EVERY == ABORT_EVERY - 1;
  }

  static void count(Servers servers, String topic, int records) {
    new Reading(servers.consumer(topic, "read_committed", FETCH_WAIT_MS), record -> {}).readAll(() -> records);
  }

  static void fill(Servers servers, String topic) {
    var producer = servers.producer(topic);
    int partitions = producer.partitionsFor(topic).size();

    for (int transaction = 0; transaction < TRANSACTIONS; transaction++) {
      producer.beginTransaction();
      for (int position = transaction * RUN; position < (transaction + 1) * RUN; position++) {
        byte[] value = Servers.value(Servers.RECORD_BYTES, position);
        for (int partition = 0; partition < partitions; partition++) {
          producer.send(new ProducerRecord<>(topic, partition, null, value));
        }
      }

      // An abort drops the records that the producer has not sent yet.
      producer.flush();
      if (isAborted(transaction)) {
        producer.abortTransaction();
      } else {
        producer.commitTransaction();
      }
    }
  }

  /** Reads the topic again and again: for half of `seconds` to warm up, and then for at least `seconds`. */
  static void drain(Servers servers, String topic, String isolation, int seconds) {
    var consumer = servers.consumer(topic, isolation, FETCH_WAIT_MS);
    boolean skipsAborted = isolation.equals("read_committed");
    passes(consumer, skipsAborted, seconds / 2.0);

    System.out.println("begin");
    long began = System.nanoTime();
    long records = passes(consumer, skipsAborted, seconds);
    double rate = records * 1e9 / (System.nanoTime() - began);
    System.out.printf("end%n{\"count\": %d, \"records_per_s\": %f}%n", records, rate);
  }

  private static long passes(KafkaConsumer<byte[], byte[]> consumer, boolean skipsAborted, double seconds) {
    long deadline = System.nanoTime() + (long) (seconds * 1e9);
    long records = 0;
    while (System.nanoTime() < deadline) {
      records += pass(consumer, skipsAborted);
    }
    return records;
  }

  private static long pass(KafkaConsumer<byte[], byte[]> consumer, boolean skipsAborted) {
    int[] next = new int[consumer.assignment().size()];
    int transactions = skipsAborted ? TRANSACTIONS - TRANSACTIONS / ABORT_EVERY : TRANSACTIONS;
    long records = (long) transactions * RUN * next.length;

    consumer.seekToBeginning(consumer.assignment());
    new Reading(consumer, record -> {
      int partition = record.partition();
      if (skipsAborted && isAborted(next[partition] / RUN)) {
        next[partition] += RUN;
      }
      Main.expect("the position of a record", ByteBuffer.wrap(record.value()).getInt(), next[partition]++);
    }).readAll(() -> records);
    return records;
  }
}
