// A consumer for python/deleted.py. Prints the offset of each record of partition 0, until it is killed.
package flotilla.clients;

import java.time.Duration;
import java.util.List;
import java.util.Map;
import org.apache.kafka.clients.consumer.KafkaConsumer;
import org.apache.kafka.common.TopicPartition;
import org.apache.kafka.common.serialization.ByteArrayDeserializer;

public final class Offsets {
  private Offsets() {}

  public static void main(String[] arguments) {
    Map<String, Object> config = Map.of("bootstrap.servers", Plan.BOOTSTRAP, "auto.offset.reset", "earliest");
    try (var consumer = new KafkaConsumer<>(config, new ByteArrayDeserializer(), new ByteArrayDeserializer())) {
      consumer.assign(List.of(new TopicPartition(arguments[0], 0)));
      while (true) {
        consumer.poll(Duration.ofSeconds(1)).forEach(record -> System.out.println(record.offset()));
      }
    }
  }
}
