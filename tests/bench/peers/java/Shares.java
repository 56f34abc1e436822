// The loads of share groups: a backlog that members drain, and a steady flow of records, which a killed leader pauses.
// Each record begins with a number: in a backlog its offset, and in a flow its place in the schedule.

import java.nio.ByteBuffer;
import java.util.Arrays;
import java.util.List;
import java.util.Map;
import java.util.concurrent.locks.LockSupport;
import java.util.stream.IntStream;
import org.apache.kafka.clients.producer.KafkaProducer;
import org.apache.kafka.clients.producer.ProducerRecord;
import org.apache.kafka.common.TopicPartitionInfo;

record Shares(Servers servers, String topic) {
  /** With the overhead of a record, a batch has a few less. */
  private static final int BATCH_RECORDS = 256;
  private static final int FLOW_RATE = 1000;
  private static final long SECOND = 1_000_000_000;

  /** Writes full batches, so that every server holds the same ones. */
  void fill(int size, int recordsEach) {
    var producer = servers.producer(Map.of("batch.size", BATCH_RECORDS * size, "linger.ms", 10_000));
    int partitions = producer.partitionsFor(topic).size();
    for (int offset = 0; offset < recordsEach; offset++) {
      for (int partition = 0; partition < partitions; partition++) {
        send(producer, partition, size, offset);
      }
    }
    producer.flush();
  }

  /** Warms up for half of `seconds` or a third of the backlog, and measures for `seconds` or until a partition ends. */
  void drain(int members, int recordsEach, int seconds) throws Exception {
    var group = new Members(record -> Main.expect("the number of a record", number(record.value()), record.offset()));
    group.join(servers, topic, members);
    runUntil(group, recordsEach / 3, seconds * SECOND / 2);

    System.out.println("begin");
    long began = System.nanoTime();
    long before = group.count();
    runUntil(group, recordsEach, seconds * SECOND);
    long count = group.count() - before;
    double rate = count * 1e9 / (System.nanoTime() - began);
    System.out.println("end");

    group.awaitGaps(describe().size());
    Main.expect("the number of repeated records", group.repeats(), 0);
    System.out.printf("{\"count\": %d, \"records_per_s\": %f}%n", count, rate);
  }

  private static void runUntil(Members group, int offset, long nanos) throws Exception {
    long deadline = System.nanoTime() + nanos;
    while (group.furthest() < offset && System.nanoTime() < deadline) {
      Thread.sleep(5);
    }
  }

  /** Latency runs from the moment when a record is due, so a stall counts. The first `seconds` warm up. */
  void latency(int members, int seconds) throws Exception {
    int count = seconds * FLOW_RATE;
    var flow = new Flow(members, 2 * count);
    flow.send(count);
    System.out.println("begin");
    flow.send(count);
    System.out.println("end");

    flow.awaitAll();
    Main.expect("the number of repeated records", flow.group.repeats(), 0);
    double[] ms = IntStream.range(count, 2 * count)
        .mapToDouble(number -> (flow.came[number] - flow.due(number)) / 1e6).sorted().toArray();
    System.out.printf("{\"count\": %d, \"records_per_s\": %d, \"p50_ms\": %f, \"p99_ms\": %f}%n",
        count, FLOW_RATE, ms[count / 2], ms[count * 99 / 100]);
  }

  /** Kills the leader of the only partition, and finds the longest time without a new record. Records may repeat. */
  void pause(String pids, int seconds) throws Exception {
    int count = seconds * FLOW_RATE;
    var flow = new Flow(1, 2 * count);
    flow.send(count);
    long pid = Long.parseLong(pids.split(",")[describe().get(0).leader().id() - 1]);
    long killed = System.nanoTime();
    ProcessHandle.of(pid).orElseThrow().destroyForcibly();
    flow.send(count);

    flow.awaitAll();
    long pause = 0;
    long last = killed;
    for (long came : Arrays.stream(flow.came).filter(at -> at > killed).sorted().toArray()) {
      pause = Math.max(pause, came - last);
      last = came;
    }
    System.out.printf("{\"pause_ms\": %f}%n", pause / 1e6);
  }

  private List<TopicPartitionInfo> describe() throws Exception {
    return servers.admin().describeTopics(List.of(topic)).allTopicNames().get().get(topic).partitions();
  }

  private static int number(byte[] value) {
    return ByteBuffer.wrap(value).getInt();
  }

  private void send(KafkaProducer<byte[], byte[]> producer, Integer partition, int size, int number) {
    byte[] value = Servers.value(size, number);
    producer.send(new ProducerRecord<>(topic, partition, null, value), (written, failure) -> {
      if (failure != null) {
        Main.fail(failure);
      }
    });
  }

  /** A producer with its defaults, which sends on a fixed schedule to members that are waiting. */
  private final class Flow {
    private final KafkaProducer<byte[], byte[]> producer = servers.producer(Map.of());
    /** When each record first came. */
    private final long[] came;
    private final Members group;
    private final long began;
    private int sent;

    Flow(int members, int records) throws Exception {
      came = new long[records];
      group = new Members(record -> {
        Main.expect("the arrival of a record at an earlier offset", came[number(record.value())], 0);
        came[number(record.value())] = System.nanoTime();
      });
      producer.partitionsFor(topic);
      group.join(servers, topic, members);
      began = System.nanoTime();
    }

    long due(int number) {
      return began + number * SECOND / FLOW_RATE;
    }

    void send(int count) {
      for (int end = sent + count; sent < end; sent++) {
        while (System.nanoTime() < due(sent)) {
          LockSupport.parkNanos(due(sent) - System.nanoTime());
        }
        Shares.this.send(producer, null, Servers.RECORD_BYTES, sent);
      }
    }

    void awaitAll() throws Exception {
      Main.await("a record that was sent", () -> group.count() == sent);
    }
  }
}
