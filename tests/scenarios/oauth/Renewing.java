// Sends records and reads them back until it is killed. The argument is a file with the clients' properties.
// Kafka's client does not retry after an authentication error, so any such error ends the program.
import java.io.FileReader;
import java.time.Duration;
import java.util.List;
import java.util.Properties;
import org.apache.kafka.clients.consumer.KafkaConsumer;
import org.apache.kafka.clients.producer.KafkaProducer;
import org.apache.kafka.clients.producer.ProducerRecord;
import org.apache.kafka.common.serialization.StringDeserializer;
import org.apache.kafka.common.serialization.StringSerializer;

public class Renewing {
    public static void main(String[] arguments) throws Exception {
        var properties = new Properties();
        properties.load(new FileReader(arguments[0]));
        properties.put("group.id", "java");
        properties.put("auto.offset.reset", "earliest");
        var producer = new KafkaProducer<>(properties, new StringSerializer(), new StringSerializer());
        var consumer = new KafkaConsumer<>(properties, new StringDeserializer(), new StringDeserializer());
        consumer.subscribe(List.of("java"));
        var reauthentications = producer.metrics().values().stream()
            .filter(metric -> metric.metricName().name().equals("successful-reauthentication-total"))
            .findAny().orElseThrow();

        while (true) {
            producer.send(new ProducerRecord<>("java", "hello")).get();
            if (!consumer.poll(Duration.ofSeconds(1)).isEmpty()) {
                System.out.println("round trip, reauthentications=" + reauthentications.metricValue());
            }
            Thread.sleep(500);
        }
    }
}
