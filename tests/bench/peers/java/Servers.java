// The clients of one cluster, with their defaults, and the cluster's feature `transaction.version`.

import java.nio.ByteBuffer;
import java.time.Duration;
import java.util.HashMap;
import java.util.List;
import java.util.Map;
import java.util.concurrent.ThreadLocalRandom;
import org.apache.kafka.clients.admin.Admin;
import org.apache.kafka.clients.admin.DescribeFeaturesOptions;
import org.apache.kafka.clients.admin.FeatureUpdate;
import org.apache.kafka.clients.admin.FeatureUpdate.UpgradeType;
import org.apache.kafka.clients.admin.UpdateFeaturesOptions;
import org.apache.kafka.clients.consumer.KafkaConsumer;
import org.apache.kafka.clients.producer.KafkaProducer;
import org.apache.kafka.common.Node;
import org.apache.kafka.common.TopicPartition;
import org.apache.kafka.common.serialization.ByteArrayDeserializer;
import org.apache.kafka.common.serialization.ByteArraySerializer;

record Servers(String bootstrap) {
  static final int RECORD_BYTES = 1024;
  /** The level from which clients speak TV2. */
  static final int TV2 = 2;
  static final Duration STALL_TIMEOUT = Duration.ofSeconds(30);
  private static final String FEATURE = "transaction.version";

  /** A value that begins with `number`. The rest is random, so that a server cannot compress a batch of values. */
  static byte[] value(int size, int number) {
    byte[] noise = new byte[size];
    ThreadLocalRandom.current().nextBytes(noise);
    return ByteBuffer.wrap(noise).putInt(number).array();
  }

  Admin admin() {
    return Admin.create(Map.of("bootstrap.servers", bootstrap));
  }

  KafkaProducer<byte[], byte[]> producer(Map<String, Object> settings) {
    var config = new HashMap<>(settings);
    config.put("bootstrap.servers", bootstrap);
    return new KafkaProducer<>(config, new ByteArraySerializer(), new ByteArraySerializer());
  }

  KafkaProducer<byte[], byte[]> producer(String transactionalId) {
    var producer = producer(Map.of("transactional.id", transactionalId));
    producer.initTransactions();
    return producer;
  }

  /** A consumer without a group, at the start of all partitions of a topic. */
  KafkaConsumer<byte[], byte[]> consumer(String topic, String isolation, int fetchWaitMs) {
    Map<String, Object> config = Map.of("bootstrap.servers", bootstrap, "isolation.level", isolation,
        "fetch.max.wait.ms", fetchWaitMs, "auto.offset.reset", "earliest", "allow.auto.create.topics", false);
    var consumer = new KafkaConsumer<>(config, new ByteArrayDeserializer(), new ByteArrayDeserializer());
    List<TopicPartition> partitions =
        consumer.partitionsFor(topic).stream().map(info -> new TopicPartition(topic, info.partition())).toList();
    consumer.assign(partitions);
    return consumer;
  }

  /** Returns once every node reports the level, since a new producer may learn it from any of them. */
  void setTransactionVersion(short level) throws Exception {
    Admin admin = admin();
    var update = new FeatureUpdate(level, level < TV2 ? UpgradeType.SAFE_DOWNGRADE : UpgradeType.UPGRADE);
    admin.updateFeatures(Map.of(FEATURE, update), new UpdateFeaturesOptions()).all().get();

    long deadline = System.nanoTime() + STALL_TIMEOUT.toNanos();
    for (Node node : admin.describeCluster().nodes().get()) {
      while (transactionVersion(admin, node) != level && System.nanoTime() < deadline) {
        Thread.sleep(50);
      }
      Main.expect(FEATURE + " at node " + node.id(), transactionVersion(admin, node), level);
    }
  }

  private static short transactionVersion(Admin admin, Node node) throws Exception {
    var features = admin.describeFeatures(new DescribeFeaturesOptions().nodeId(node.id())).featureMetadata().get();
    var levels = features.finalizedFeatures().get(FEATURE);
    return levels == null ? 0 : levels.maxVersionLevel();
  }
}
