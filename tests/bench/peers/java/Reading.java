// Reads a topic to its end, and fails unless it has exactly the records that were written.

import java.time.Duration;
import java.util.Map;
import java.util.function.Consumer;
import java.util.function.LongSupplier;
import org.apache.kafka.clients.consumer.ConsumerRecord;
import org.apache.kafka.clients.consumer.KafkaConsumer;
import org.apache.kafka.common.TopicPartition;

final class Reading {
  private static final Duration POLL_TIMEOUT = Duration.ofMillis(10);

  private final KafkaConsumer<byte[], byte[]> consumer;
  private final Consumer<ConsumerRecord<byte[], byte[]>> check;
  private long count;
  private long lastRecordAt = System.nanoTime();

  Reading(KafkaConsumer<byte[], byte[]> consumer, Consumer<ConsumerRecord<byte[], byte[]>> check) {
    this.consumer = consumer;
    this.check = check;
  }

  /** `written` gives Long.MAX_VALUE while producers still write. */
  void readAll(LongSupplier written) {
    while (count < written.getAsLong()) {
      poll();
    }

    for (Map.Entry<TopicPartition, Long> end : consumer.endOffsets(consumer.assignment()).entrySet()) {
      while (consumer.position(end.getKey()) < end.getValue()) {
        poll();
      }
    }
    Main.expect("the number of records read", count, written.getAsLong());
  }

  private void poll() {
    var records = consumer.poll(POLL_TIMEOUT);
    for (var record : records) {
      Main.expect("the size of a record", record.value().length, Servers.RECORD_BYTES);
      check.accept(record);
    }
    count += records.count();

    if (!records.isEmpty()) {
      lastRecordAt = System.nanoTime();
    } else if (System.nanoTime() - lastRecordAt > Servers.STALL_TIMEOUT.toNanos()) {
      throw new AssertionError("the consumer is stuck after " + count + " records");
    }
  }
}
