// A Kafka Streams application that joins `orders` with `payments`, and numbers each customer's paid orders in the
// topic `counted`. Arguments: BOOTSTRAP STATE_DIRECTORY. An error that Streams does not handle ends the process.

import java.time.Duration;
import java.util.Properties;
import org.apache.kafka.common.TopicPartition;
import org.apache.kafka.common.serialization.Serdes;
import org.apache.kafka.streams.KafkaStreams;
import org.apache.kafka.streams.StreamsBuilder;
import org.apache.kafka.streams.kstream.JoinWindows;
import org.apache.kafka.streams.processor.StandbyUpdateListener;
import org.apache.kafka.streams.processor.TaskId;

public final class CountPaidOrders {
    public static void main(String[] arguments) {
        var config = new Properties();
        config.put("application.id", "count-paid-orders");
        config.put("bootstrap.servers", arguments[0]);
        config.put("state.dir", arguments[1]);
        config.put("processing.guarantee", "exactly_once_v2");
        config.put("num.standby.replicas", 1);
        config.put("session.timeout.ms", 10_000);
        config.put("default.key.serde", Serdes.StringSerde.class);
        config.put("default.value.serde", Serdes.StringSerde.class);
        // Without the cache, the aggregation emits a record for every order.
        config.put("statestore.cache.max.bytes", 0);

        var builder = new StreamsBuilder();
        var window = JoinWindows.ofTimeDifferenceWithNoGrace(Duration.ofHours(1));
        builder.<String, String>stream("orders")
            .join(builder.<String, String>stream("payments"), (order, payment) -> order, window)
            .groupBy((id, order) -> order.split(" ")[1])
            .aggregate(() -> "- - 0", (customer, order, last) -> order + " " + (Long.parseLong(last.split(" ")[2]) + 1))
            .toStream()
            .to("counted");

        var streams = new KafkaStreams(builder.build(), config);
        streams.setStandbyUpdateListener(new StandbyReporter());
        streams.setStateListener((state, previous) -> {
            if (state == KafkaStreams.State.ERROR) {
                Runtime.getRuntime().halt(1);
            }
        });
        streams.start();
    }

    static final class StandbyReporter implements StandbyUpdateListener {
        @Override
        public void onUpdateStart(TopicPartition changelog, String store, long offset) {}

        @Override
        public void onBatchLoaded(TopicPartition changelog, String store, TaskId task, long offset, long size, long end) {
            System.out.println("standby LOADED " + changelog + " at " + offset);
        }

        @Override
        public void onUpdateSuspended(TopicPartition changelog, String store, long offset, long end, SuspendReason why) {
            System.out.println("standby " + why + " " + changelog + " at " + offset);
        }
    }
}
