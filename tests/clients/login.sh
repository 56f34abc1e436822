#!/usr/bin/env bash
# kcat and all that runs on Java, for `run --login`: login.sh LIB CLIENT [ARGUMENT]...; LIB is the folder of the jars.
set -euo pipefail
lib=$1 client=$2
shift 2

# The properties of Kafka's Java client.
properties() {
  local module=scram.ScramLoginModule
  [ "$FLOTILLA_MECHANISM" != PLAIN ] || module=plain.PlainLoginModule
  cat << END
bootstrap.servers=$FLOTILLA_BOOTSTRAP
security.protocol=SASL_SSL
ssl.enabled.protocols=TLSv$FLOTILLA_TLS
ssl.truststore.type=PEM
ssl.truststore.location=$FLOTILLA_CA
sasl.mechanism=$FLOTILLA_MECHANISM
sasl.jaas.config=org.apache.kafka.common.security.$module required \
  username="$FLOTILLA_USER" password="$FLOTILLA_PASSWORD";
END
}

jvm() { java -XX:+UseSerialGC -XX:TieredStopAtLevel=1 -Xmx128m -Dorg.slf4j.simpleLogger.defaultLogLevel=off -cp "$lib/*" "$@"; }

tool() { jvm "$1" --bootstrap-server "$FLOTILLA_BOOTSTRAP" --command-config <(properties) "${@:2}"; }

kc() {
  kcat -b "$FLOTILLA_BOOTSTRAP" -t kcat -X security.protocol=SASL_SSL -X ssl.ca.location="$FLOTILLA_CA" \
    -X sasl.mechanism="$FLOTILLA_MECHANISM" -X sasl.username="$FLOTILLA_USER" -X sasl.password="$FLOTILLA_PASSWORD" "$@"
}

case $client in
  kcat)
    echo hello | kc -P
    kc -C -c 1 ;;
  kcat-producer) echo hello | kc -P ;;
  kcat-member) kc -G kcat -X auto.offset.reset=earliest -c 1 kcat ;;
  kafka-tools)
    echo hello | tool org.apache.kafka.tools.ConsoleProducer --topic "$client" --sync
    tool org.apache.kafka.tools.consumer.ConsoleConsumer --topic "$client" --partition 0 --offset 0 --max-messages 1 ;;
  kafka-configs) tool org.apache.kafka.tools.ConfigCommand "$@" ;;
  kafka-acls) tool org.apache.kafka.tools.AclCommand "$@" ;;
  *) jvm flotilla.clients.Login "$client" <(properties) "$@" ;;
esac
