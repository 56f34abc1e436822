// Loads without transactions or share groups.

import java.util.ArrayList;
import java.util.List;
import java.util.Map;
import org.apache.kafka.clients.producer.KafkaProducer;
import org.apache.kafka.clients.producer.ProducerRecord;
import org.apache.kafka.tools.ConsumerPerformance;

final class Plain {
  private Plain() {}

  /** Runs Kafka's ConsumerPerformance with a new group each time, until the caller ends this process. */
  static void consumeRepeatedly(Servers servers, String topic, int records) {
    while (true) {
      ConsumerPerformance.main("--bootstrap-server %s --topic %s --group readers-%d --num-records %d --timeout 60000"
          .formatted(servers.bootstrap(), topic, System.nanoTime(), records).split(" "));
    }
  }

  /** Waits for each acknowledgement. The default `linger.ms` would add 5 ms to each record on every server. */
  static void produceSingly(Servers servers, String topic, int warmUpSeconds, int seconds) throws Exception {
    var producer = servers.producer(Map.of("linger.ms", 0));
    send(producer, topic, warmUpSeconds);

    System.out.println("begin");
    long began = System.nanoTime();
    List<Double> ms = send(producer, topic, seconds);
    double rate = ms.size() * 1e9 / (System.nanoTime() - began);
    ms.sort(null);
    System.out.printf("end%n{\"count\": %d, \"records_per_s\": %f, \"p50_ms\": %f, \"p99_ms\": %f}%n",
        ms.size(), rate, ms.get(ms.size() / 2), ms.get(ms.size() * 99 / 100));
  }

  /** Returns the latency of each record in milliseconds. */
  private static List<Double> send(KafkaProducer<byte[], byte[]> producer, String topic, int seconds) throws Exception {
    List<Double> ms = new ArrayList<>();
    long deadline = System.nanoTime() + seconds * 1_000_000_000L;
    for (long began = System.nanoTime(); began < deadline; began = System.nanoTime()) {
      producer.send(new ProducerRecord<>(topic, Servers.value(Servers.RECORD_BYTES, ms.size()))).get();
      ms.add((System.nanoTime() - began) / 1e6);
    }
    return ms;
  }
}
