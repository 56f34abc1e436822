// A member of the group `java` that prints each record of `orders`. Arguments: the bootstrap servers and the rack.
// Without a reset policy, an offset reset ends the program.
import java.time.Duration;
import java.util.List;
import java.util.Map;
import org.apache.kafka.clients.consumer.KafkaConsumer;
import org.apache.kafka.common.serialization.StringDeserializer;

public class Member {
    public static void main(String[] arguments) {
        Map<String, Object> config = Map.of("bootstrap.servers", arguments[0], "client.rack", arguments[1],
                "group.id", "java", "auto.offset.reset", "none", "isolation.level", "read_committed");
        var consumer = new KafkaConsumer<>(config, new StringDeserializer(), new StringDeserializer());
        consumer.subscribe(List.of("orders"));
        while (true) {
            for (var record : consumer.poll(Duration.ofSeconds(1))) {
                System.out.println("record " + record.partition() + " " + record.value());
            }
        }
    }
}
