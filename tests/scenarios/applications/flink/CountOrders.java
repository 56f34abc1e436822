// A Flink job that numbers each customer's orders, from the topic `orders` to the topic `counted`.
// Arguments: BOOTSTRAP DIRECTORY [CHECKPOINT]. The job manager and the task manager run in this process.

import java.io.File;
import java.time.Duration;
import org.apache.flink.api.common.eventtime.WatermarkStrategy;
import org.apache.flink.api.common.functions.RichMapFunction;
import org.apache.flink.api.common.serialization.SimpleStringSchema;
import org.apache.flink.api.common.state.CheckpointListener;
import org.apache.flink.api.common.state.ValueState;
import org.apache.flink.api.common.state.ValueStateDescriptor;
import org.apache.flink.configuration.Configuration;
import org.apache.flink.connector.base.DeliveryGuarantee;
import org.apache.flink.connector.kafka.sink.KafkaRecordSerializationSchema;
import org.apache.flink.connector.kafka.sink.KafkaSink;
import org.apache.flink.connector.kafka.source.KafkaSource;
import org.apache.flink.runtime.state.FunctionInitializationContext;
import org.apache.flink.runtime.state.FunctionSnapshotContext;
import org.apache.flink.streaming.api.checkpoint.CheckpointedFunction;
import org.apache.flink.streaming.api.environment.StreamExecutionEnvironment;

public final class CountOrders {
    public static void main(String[] arguments) throws Exception {
        String bootstrap = arguments[0];
        String directory = arguments[1];
        var config = new Configuration();
        config.setString("execution.buffer-timeout.interval", "10 ms");
        config.setString("execution.checkpointing.interval", "2 s");
        config.setString("execution.checkpointing.dir", "file://" + directory + "/checkpoints");
        config.setString("jobmanager.bind-host", "127.0.0.1");
        config.setString("taskmanager.bind-host", "127.0.0.1");
        config.setString("rest.bind-address", "127.0.0.1");
        config.setString("rest.bind-port", "0");
        if (arguments.length > 2) {
            config.setString("execution.state-recovery.path", "file://" + arguments[2]);
        }

        var source = KafkaSource.<String>builder()
            .setBootstrapServers(bootstrap)
            .setTopics("orders")
            .setGroupId("count-orders")
            .setValueOnlyDeserializer(new SimpleStringSchema())
            .build();
        var sink = KafkaSink.<String>builder()
            .setBootstrapServers(bootstrap)
            .setDeliveryGuarantee(DeliveryGuarantee.EXACTLY_ONCE)
            .setTransactionalIdPrefix("count-orders")
            .setRecordSerializer(KafkaRecordSerializationSchema.<String>builder()
                .setTopic("counted")
                .setValueSerializationSchema(new SimpleStringSchema())
                .build())
            .build();

        var environment = StreamExecutionEnvironment.createLocalEnvironment(2, config);
        environment.fromSource(source, WatermarkStrategy.noWatermarks(), "orders")
            .keyBy(order -> order.split(" ")[1])
            .map(new Count(new File(directory, "stall")))
            .sinkTo(sink);
        environment.execute("count-orders");
    }

    /**
     * Appends the customer's count to an order. While the file `stall` exists, subtask 0 blocks between a checkpoint
     * and its commit. The sink shares this thread, so only a restored job can commit that transaction.
     */
    static final class Count extends RichMapFunction<String, String>
        implements CheckpointedFunction, CheckpointListener {
        private final File stall;
        private transient ValueState<Long> count;
        private boolean hasNewOutput;
        private long lastCheckpointWithOutput;
        private long lastCommitted;

        Count(File stall) {
            this.stall = stall;
        }

        @Override
        public void initializeState(FunctionInitializationContext context) {
            count = context.getKeyedStateStore().getState(new ValueStateDescriptor<>("count", Long.class));
        }

        @Override
        public String map(String order) throws Exception {
            boolean isFirstSubtask = getRuntimeContext().getTaskInfo().getIndexOfThisSubtask() == 0;
            if (isFirstSubtask && lastCheckpointWithOutput > lastCommitted && stall.exists()) {
                System.out.println("stalled before the commit of chk-" + lastCheckpointWithOutput);
                Thread.sleep(Duration.ofHours(1).toMillis());
            }

            hasNewOutput = true;
            count.update(count.value() == null ? 1 : count.value() + 1);
            return order + " " + count.value();
        }

        @Override
        public void snapshotState(FunctionSnapshotContext context) {
            if (hasNewOutput) {
                lastCheckpointWithOutput = context.getCheckpointId();
            }
            hasNewOutput = false;
        }

        @Override
        public void notifyCheckpointComplete(long checkpoint) {
            lastCommitted = checkpoint;
        }
    }
}
