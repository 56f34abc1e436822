// A worker of a share group for python/share_workers.py, which describes its lines: `ShareWorker GROUP TOPIC`.
package flotilla.clients;

import java.time.Duration;
import java.util.List;
import java.util.Map;
import java.util.Optional;
import java.util.concurrent.atomic.AtomicBoolean;
import org.apache.kafka.clients.consumer.AcknowledgeType;
import org.apache.kafka.clients.consumer.KafkaShareConsumer;
import org.apache.kafka.common.serialization.StringDeserializer;

public final class ShareWorker {
  private ShareWorker() {}

  public static void main(String[] arguments) throws InterruptedException {
    Map<String, Object> config = Map.of(
        "bootstrap.servers", Plan.BOOTSTRAP,
        "group.id", arguments[0],
        "share.acknowledgement.mode", "explicit",
        "max.poll.records", 10);
    AtomicBoolean ended = Member.endOfInput();
    var consumer = new KafkaShareConsumer<>(config, new StringDeserializer(), new StringDeserializer());
    consumer.subscribe(List.of(arguments[1]));
    while (!ended.get()) {
      step(consumer);
    }
    Runtime.getRuntime().halt(0);
  }

  private static void step(KafkaShareConsumer<String, String> consumer) throws InterruptedException {
    StringBuilder accepted = new StringBuilder();
    for (var record : consumer.poll(Duration.ofMillis(200))) {
      short deliveries = record.deliveryCount().orElseThrow();
      String delivery = record.value() + " " + deliveries;
      System.out.println("got " + delivery);
      Thread.sleep(5);
      if (record.offset() % 10 == 0 && deliveries == 1) {
        consumer.acknowledge(record, AcknowledgeType.RELEASE);
      } else {
        consumer.acknowledge(record, AcknowledgeType.ACCEPT);
        accepted.append("accepted ").append(delivery).append('\n');
      }
    }

    var refusals = consumer.commitSync().values().stream().flatMap(Optional::stream).toList();
    System.out.print(refusals.isEmpty() ? accepted : "# " + refusals + "\n");
  }
}
