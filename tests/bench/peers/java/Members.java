// The members of a new share group: the threads of Kafka's ShareConsumerPerformance, which accept all that they get.
// The tool's own rate includes the joining, and it checks no record, so its consumers report to this class.

import java.time.Duration;
import java.util.BitSet;
import java.util.HashMap;
import java.util.List;
import java.util.Map;
import java.util.Properties;
import java.util.concurrent.CompletableFuture;
import java.util.concurrent.ExecutionException;
import java.util.concurrent.Executors;
import java.util.function.Consumer;
import java.util.function.Function;
import java.util.stream.IntStream;
import org.apache.kafka.clients.admin.Admin;
import org.apache.kafka.clients.admin.AlterConfigOp;
import org.apache.kafka.clients.admin.ConfigEntry;
import org.apache.kafka.clients.consumer.ConsumerRecord;
import org.apache.kafka.clients.consumer.ConsumerRecords;
import org.apache.kafka.clients.consumer.KafkaShareConsumer;
import org.apache.kafka.common.config.ConfigResource;
import org.apache.kafka.common.errors.GroupIdNotFoundException;
import org.apache.kafka.tools.ShareConsumerPerformance;

final class Members {
  /** The locks are Kafka's defaults. They are set so that no server runs with others. */
  private static final Map<String, String> CONFIGS = Map.of("share.auto.offset.reset", "earliest",
      "share.partition.max.record.locks", "2000", "share.record.lock.duration.ms", "30000");

  private final String group = "workers-" + System.nanoTime();
  private final CompletableFuture<Void> assigned = new CompletableFuture<>();
  private final Consumer<ConsumerRecord<byte[], byte[]>> onFirstDelivery;
  /** The offsets that have come, by partition. */
  private final Map<Integer, BitSet> offsets = new HashMap<>();
  private long count;
  private long repeats;

  /** `onFirstDelivery` runs in one thread at a time. */
  Members(Consumer<ConsumerRecord<byte[], byte[]>> onFirstDelivery) {
    this.onFirstDelivery = onFirstDelivery;
  }

  /** Returns once each member has its final assignment. Until then, a member stops at its first records. */
  void join(Servers servers, String topic, int members) throws Exception {
    Admin admin = servers.admin();
    List<AlterConfigOp> changes = CONFIGS.entrySet().stream()
        .map(one -> new AlterConfigOp(new ConfigEntry(one.getKey(), one.getValue()), AlterConfigOp.OpType.SET))
        .toList();
    admin.incrementalAlterConfigs(Map.of(new ConfigResource(ConfigResource.Type.GROUP, group), changes)).all().get();

    String[] arguments = ("--bootstrap-server %s --topic %s --group %s --threads %d --num-records %d --timeout 600000"
        + " --hide-header").formatted(servers.bootstrap(), topic, group, members, Long.MAX_VALUE).split(" ");
    // Only this entry of the tool takes a maker of consumers, and it is not public.
    var run = ShareConsumerPerformance.class.getDeclaredMethod("run", String[].class, Function.class);
    run.setAccessible(true);
    Function<Properties, Member> maker = Member::new;
    Executors.newSingleThreadExecutor().submit(() -> run.invoke(null, arguments, maker));

    Main.await("the assignment", () -> isAssigned(admin, members));
    assigned.complete(null);
  }

  private boolean isAssigned(Admin admin, int members) throws Exception {
    try {
      var described = admin.describeShareGroups(List.of(group)).all().get().get(group);
      return members == described.members().stream().filter(member -> member.memberEpoch() == described.groupEpoch()
          && !member.assignment().topicPartitions().isEmpty()).count();
    } catch (ExecutionException failure) {
      if (failure.getCause() instanceof GroupIdNotFoundException) {
        return false;
      }
      throw failure;
    }
  }

  synchronized long count() {
    return count;
  }

  synchronized long repeats() {
    return repeats;
  }

  /** The offset after the last record that has come, in the partition where that is highest. */
  synchronized int furthest() {
    return offsets.values().stream().mapToInt(BitSet::length).max().orElse(0);
  }

  /** Fails unless the first record of each partition comes, and every record before the last one that has come. */
  void awaitGaps(int partitions) throws Exception {
    int[] ends = IntStream.range(0, partitions).map(partition -> Math.max(1, copy(partition).length())).toArray();
    Main.await("a record that was skipped",
        () -> IntStream.range(0, partitions).allMatch(partition -> copy(partition).nextClearBit(0) >= ends[partition]));
  }

  private synchronized BitSet copy(int partition) {
    return (BitSet) offsets.getOrDefault(partition, new BitSet()).clone();
  }

  private synchronized void note(ConsumerRecords<byte[], byte[]> records) {
    for (var partition : records.partitions()) {
      BitSet came = offsets.computeIfAbsent(partition.partition(), number -> new BitSet());
      for (var record : records.records(partition)) {
        if (came.get((int) record.offset())) {
          repeats++;
        } else {
          came.set((int) record.offset());
          count++;
          onFirstDelivery.accept(record);
        }
      }
    }
  }

  private final class Member extends KafkaShareConsumer<byte[], byte[]> {
    Member(Properties properties) {
      super(properties);
    }

    @Override
    public ConsumerRecords<byte[], byte[]> poll(Duration timeout) {
      try {
        var records = super.poll(timeout);
        if (!records.isEmpty()) {
          note(records);
          assigned.join();
        }
        return records;
      } catch (RuntimeException | AssertionError failure) {
        // The tool would go on with the other members.
        Main.fail(failure);
        throw failure;
      }
    }
  }
}
