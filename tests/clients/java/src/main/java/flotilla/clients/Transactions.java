// Of a commit, an abort and a commit, only the commits leave records and offsets. Each end takes an offset.
package flotilla.clients;

import static flotilla.clients.Plan.expect;

import java.time.Duration;
import java.util.ArrayList;
import java.util.List;
import java.util.Map;
import org.apache.kafka.clients.admin.Admin;
import org.apache.kafka.clients.consumer.KafkaConsumer;
import org.apache.kafka.clients.consumer.OffsetAndMetadata;
import org.apache.kafka.clients.producer.KafkaProducer;
import org.apache.kafka.clients.producer.ProducerRecord;
import org.apache.kafka.common.TopicPartition;
import org.apache.kafka.common.serialization.StringDeserializer;
import org.apache.kafka.common.serialization.StringSerializer;

final class Transactions {
  private Transactions() {}

  static int run(Admin admin, RoundTrip roundTrip) throws Exception {
    String topic = Plan.topicName("transactions");
    var partition = new TopicPartition(topic, 0);
    roundTrip.create(topic, 1, Map.of());
    Map<String, Object> writing = Map.of("bootstrap.servers", Plan.BOOTSTRAP, "transactional.id", topic);
    Map<String, Object> reading =
        Map.of(
            "bootstrap.servers", Plan.BOOTSTRAP,
            "group.id", topic,
            "enable.auto.commit", false,
            "isolation.level", "read_committed");
    try (var producer = new KafkaProducer<>(writing, new StringSerializer(), new StringSerializer());
        var consumer = new KafkaConsumer<>(reading, new StringDeserializer(), new StringDeserializer())) {
      producer.initTransactions();
      producer.beginTransaction();
      producer.send(new ProducerRecord<>(topic, "first"));
      producer.sendOffsetsToTransaction(Map.of(partition, new OffsetAndMetadata(1)), consumer.groupMetadata());
      producer.commitTransaction();

      producer.beginTransaction();
      producer.send(new ProducerRecord<>(topic, "aborted")).get();
      producer.sendOffsetsToTransaction(Map.of(partition, new OffsetAndMetadata(3)), consumer.groupMetadata());
      producer.abortTransaction();

      producer.beginTransaction();
      producer.send(new ProducerRecord<>(topic, "last"));
      producer.commitTransaction();

      expect("committed records", read(consumer, partition, 2), List.of("0 first", "4 last"));
    }

    var offsets = admin.listConsumerGroupOffsets(topic).partitionsToOffsetAndMetadata().get();
    expect("the group's offset", offsets.get(partition).offset(), 1L);
    roundTrip.delete(topic);
    return 3;
  }

  private static List<String> read(KafkaConsumer<String, String> consumer, TopicPartition partition, int count) {
    consumer.assign(List.of(partition));
    consumer.seek(partition, 0);
    List<String> read = new ArrayList<>();
    // A poll that only passes a marker returns at once, without records.
    long deadline = System.nanoTime() + Duration.ofSeconds(20).toNanos();
    while (read.size() < count && System.nanoTime() < deadline) {
      consumer.poll(Duration.ofSeconds(1)).forEach(record -> read.add(record.offset() + " " + record.value()));
    }
    return read;
  }
}
