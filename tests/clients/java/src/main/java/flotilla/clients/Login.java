// The Java clients for `run --login`: each sends one message and prints what it reads back. Errors are not caught.
package flotilla.clients;

import com.rabbitmq.client.Channel;
import com.rabbitmq.client.ConnectionFactory;
import java.io.FileInputStream;
import java.security.KeyStore;
import java.security.cert.CertificateFactory;
import java.time.Duration;
import java.util.List;
import java.util.Properties;
import java.util.concurrent.CompletableFuture;
import javax.net.ssl.SSLContext;
import javax.net.ssl.TrustManagerFactory;
import org.apache.kafka.clients.consumer.KafkaConsumer;
import org.apache.kafka.clients.producer.KafkaProducer;
import org.apache.kafka.clients.producer.ProducerRecord;
import org.apache.kafka.common.MetricName;
import org.apache.kafka.common.TopicPartition;
import org.apache.kafka.common.serialization.StringDeserializer;
import org.apache.kafka.common.serialization.StringSerializer;

public final class Login {
  private Login() {}

  /** The arguments: the client's name, the file with the properties of Kafka's client, and perhaps `again`. */
  public static void main(String[] arguments) throws Exception {
    String name = arguments[0];
    Properties config = new Properties();
    config.load(new FileInputStream(arguments[1]));

    if (arguments.length > 2) {
      again(name, config);
    } else {
      System.out.println(name.equals("java") ? kafka(name, config) : rabbitmq(name));
    }
    System.exit(0);
  }

  private static String kafka(String topic, Properties config) throws Exception {
    var producer = new KafkaProducer<>(config, new StringSerializer(), new StringSerializer());
    producer.send(new ProducerRecord<>(topic, "hello")).get();

    var consumer = new KafkaConsumer<>(config, new StringDeserializer(), new StringDeserializer());
    consumer.assign(List.of(new TopicPartition(topic, 0)));
    consumer.seekToBeginning(consumer.assignment());
    return consumer.poll(Duration.ofMinutes(1)).iterator().next().value();
  }

  /** Produces until the client has logged in twice more on connections that were open. */
  private static void again(String topic, Properties config) throws Exception {
    var producer = new KafkaProducer<>(config, new StringSerializer(), new StringSerializer());
    while (total(producer, "successful-reauthentication-total") < 2) {
      producer.send(new ProducerRecord<>(topic, "hello")).get();
      Thread.sleep(50);
    }
    Plan.expect("failed logins", total(producer, "failed-reauthentication-total"), 0.0);
  }

  private static double total(KafkaProducer<?, ?> producer, String name) {
    MetricName key = producer.metrics().keySet().stream().filter(one -> one.name().equals(name)).findAny().get();
    return (double) producer.metrics().get(key).metricValue();
  }

  private static String rabbitmq(String queue) throws Exception {
    ConnectionFactory factory = new ConnectionFactory();
    factory.useSslProtocol(tls());
    factory.enableHostnameVerification();
    factory.setUri(System.getenv("FLOTILLA_AMQP"));

    Channel channel = factory.newConnection().createChannel();
    channel.queueDeclare(queue, true, false, false, null);
    channel.basicPublish("", queue, null, Plan.bytes("hello"));
    var body = new CompletableFuture<String>();
    channel.basicConsume(queue, true, (tag, delivery) -> body.complete(Session.body(delivery)), tag -> {});
    return body.get();
  }

  private static SSLContext tls() throws Exception {
    var ca = new FileInputStream(System.getenv("FLOTILLA_CA"));
    KeyStore trusted = KeyStore.getInstance(KeyStore.getDefaultType());
    trusted.load(null);
    trusted.setCertificateEntry("ca", CertificateFactory.getInstance("X.509").generateCertificate(ca));
    TrustManagerFactory trust = TrustManagerFactory.getInstance(TrustManagerFactory.getDefaultAlgorithm());
    trust.init(trusted);

    SSLContext context = SSLContext.getInstance("TLSv" + System.getenv("FLOTILLA_TLS"));
    context.init(null, trust.getTrustManagers(), null);
    return context;
  }
}
