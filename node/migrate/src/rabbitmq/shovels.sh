#!/usr/bin/env bash
# Moves queues between RabbitMQ and Flotilla with RabbitMQ's shovel. You can repeat every action.
#
#   bash FILE cutover    move the messages to Flotilla, and keep moving new ones
#   bash FILE rollback   move the messages to RabbitMQ, and keep moving new ones
#   bash FILE status     show each shovel, and the number of messages on both sides
#   bash FILE stop       remove the shovels and everything else that this script has created
#
# Needs curl, jq, the plugins rabbitmq_shovel and rabbitmq_shovel_management, and these variables:
#
#   FLOTILLA_SOURCE_PASSWORD       the password of RabbitMQ's administrator, or FLOTILLA_SOURCE_PASSWORD_FILE
#   SHOVEL_USER, SHOVEL_PASSWORD   a user of Flotilla with the tags management and impersonator
#
# Optional: FLOTILLA_SOURCE_USER, FLOTILLA_SOURCE_CA, FLOTILLA_SOURCE_CERT, and SHOVEL_CA, which is the path of
# Flotilla's CA on the RabbitMQ nodes.
set -euo pipefail

declare rabbitmq_url rabbitmq_user has_default_limit flotilla_urls flotilla_amqp flotilla_ca
declare scope only known skipped queues

fail() {
  echo "error: $*" >&2
  exit 1
}

encode() { jq -rn --arg text "$1" '$text | @uri'; }

# api SIDE METHOD PATH [BODY] prints the response, or null if there is nothing to get or delete. Passwords pass only
# through pipes. An error's body is not printed, since it can quote a password.
api() {
  local url=$flotilla_url login=$SHOVEL_USER:$SHOVEL_PASSWORD ca=$flotilla_ca cert='' response
  if [ "$1" = RabbitMQ ]; then
    url=$rabbitmq_url login=$rabbitmq_login ca=${FLOTILLA_SOURCE_CA:-} cert=${FLOTILLA_SOURCE_CERT:-}
  fi
  response=$(printf %s "${4:-}" | curl -gsS --max-time 60 -X "$2" -w '%{http_code}' ${ca:+--cacert "$ca"} \
    ${cert:+--cert "$cert"} ${4:+--data-binary @-} -H 'Content-Type: application/json' \
    -H @<(printf %s "$login" | jq -Rsr '"Authorization: Basic \(@base64)"') "$url/api/$3") || fail "$1 is unreachable"
  case "$2 ${response: -3}" in
    *\ 2??) printf %s "${response%???}" ;;
    'GET 404' | 'DELETE 404') echo null ;;
    *\ 40[13]) fail "$1 denies $2 /api/$3: check the password, the tags and the permissions of ${login%%:*}" ;;
    *) fail "$1 answers $2 /api/$3 with the status ${response: -3}" ;;
  esac
}

# holds JSON CONDITION. In the condition, limit(KEY) is a queue's lowest limit from its arguments and its policy.
holds() {
  printf %s "$1" | jq -e 'def limit(key): [.arguments["x-" + key]?, .effective_policy_definition[key]?]
    | map(numbers | select(. >= 0)) | min; '"$2" > /dev/null
}

each_queue() {
  for ((index = 0; index < ${#queues[@]}; index += 5)); do
    vhost=$(encode "${queues[index]}") queue=${queues[index + 1]}
    flotilla_vhost=$(encode "${queues[index + 2]}") flotilla_queue=${queues[index + 3]}
    shovel=${queues[index + 4]}
    shovel_path=$(encode "$shovel")
    "$1"
  done
}

# Each of these prints a name of the current queue on one side. Only name_in does not encode it for a URL.
vhost_in() { if [ "$1" = RabbitMQ ]; then printf %s "$vhost"; else printf %s "$flotilla_vhost"; fi; }
name_in() { if [ "$1" = RabbitMQ ]; then printf %s "$queue"; else printf %s "$flotilla_queue"; fi; }
queue_in() { encode "$(name_in "$1")"; }

describe() { api "$1" GET "queues/$(vhost_in "$1")/$(queue_in "$1")"; }

# Prints the side to which the queue's shovel moves messages.
destination() {
  api RabbitMQ GET "parameters/shovel/$vhost/$shovel_path" | jq -r 'if . == null then "nowhere"
    elif .value["src-uri"] | tostring | contains("@") then "RabbitMQ" else "Flotilla" end'
}

state() {
  api RabbitMQ GET "shovels/$vhost" |
    jq -r --arg name "$shovel" 'map(select(.name == $name))[0].state // "absent" | sub("flow"; "running")'
}

# Prints a line for each selected queue that RabbitMQ has gained since this script was written. The selection is
# the virtual host `scope`, or all of them, and the patterns `only`.
new_queues() {
  local name pattern path
  path="queues${scope:+/$(encode "$scope")}?columns=vhost,name,durable,exclusive,auto_delete"
  { printf '%s\n' "$known" && api RabbitMQ GET "$path"; } |
    jq -js '(.[1] // [] | map(select(.durable and (.exclusive or .auto_delete | not)) | [.vhost, .name])) - .[0]
      | .[][1] + "\u0000"' |
    while IFS= read -r -d '' name; do
      for pattern in "${only[@]}"; do
        # shellcheck disable=SC2053 # The pattern is a glob.
        if [[ $name == "$pattern" || $name == $pattern ]]; then
          echo "$name: newer than this script, so it gets no shovel. Repeat flotilla migrate run for a new script"
          break
        fi
      done
    done
}

check() {
  old=$(describe "$from")
  new=$(describe "$to")
  [ "$old" != null ] || fail "$from has no queue $(name_in "$from"): remove its line from this script"
  [ "$new" != null ] || fail "$to has no queue $(name_in "$to"): declare it, or import the definitions again"
  current=$(destination)
  [ "$current" != "$to" ] || return 0

  if holds "$old" '.type == "stream"'; then
    [ -n "${STREAM_OFFSET:-}" ] || holds "$new" '.messages == 0' ||
      fail "the stream $queue is not empty in $to: set STREAM_OFFSET to the first offset to copy, or to 0 for all"
    ((++streams == 1)) || [ "${STREAM_OFFSET:-0}" = 0 ] ||
      fail "one STREAM_OFFSET could skip messages of the second stream, $queue: use a copy of this script for each"
  elif holds "[$old, $new]" '(.[1] | limit("max-length") // infinite) < (map(.messages // infinite) | add)
      or ((.[1] | limit("max-length-bytes")) and all(.messages != 0))'; then
    fail "the messages of $queue may exceed its length limit in $to: consume some, or raise the limit"
  fi
  # A queue has only one operator policy, so another one keeps this script from lifting the default limit.
  if [ -z "${ACCEPT_DELIVERY_LIMIT:-}" ] && holds "$old" '.type == "quorum" and (limit("delivery-limit")
      or ('"$has_default_limit"' and .operator_policy and .effective_policy_definition["delivery-limit"] != -1))'; then
    fail "$from drops or dead-letters a message of $queue if $to rejects it up to the delivery limit: remove the" \
      "limit, set delivery-limit to -1 in the queue's operator policy if it has one, or set ACCEPT_DELIVERY_LIMIT=1"
  fi
  # A shovel in the other direction is a consumer too.
  if [ "$current" = nowhere ]; then shovels=0; else shovels=1; fi
  if holds "$new" 'limit("expires") and (.consumers // 0) <= '$shovels; then
    fail "$queue would expire in $to with the moved messages: start its consumers there first"
  fi
}

start() {
  old=$(describe "$from")
  current=$(destination)
  consumer_arguments='{}'
  if holds "$old" '.type == "stream"'; then
    # Replacing the shovel would copy the stream again.
    [ "$current" != "$to" ] || return 0
    consumer_arguments="{\"x-stream-offset\": ${STREAM_OFFSET:-\"first\"}}"
  fi

  # By default, a quorum queue drops a message that the shovel has failed to move 20 times.
  if [ "$from" = RabbitMQ ] && "$has_default_limit" && holds "$old" '.type == "quorum"'; then
    api RabbitMQ PUT "operator-policies/$vhost/$shovel_path" "$(jq -n --arg queue "$queue" '{
      "pattern": ("^\\Q" + ($queue | split("\\E") | join("\\E\\\\E\\Q")) + "\\E$"),
      "apply-to": "quorum_queues", "priority": -1000, "definition": {"delivery-limit": -1}}')"
  fi

  # A fanout exchange keeps the routing key, and ignores CC. It is deleted with its queue, which stops the shovel.
  to_vhost=$(vhost_in "$to")
  api "$to" PUT "exchanges/$to_vhost/$shovel_path" '{"type": "fanout", "durable": true, "auto_delete": true}'
  api "$to" POST "bindings/$to_vhost/e/$shovel_path/q/$(queue_in "$to")" '{}'

  # Both directions use the same name, so messages never move in a circle.
  definition=$(jq -n --arg from "$from" --arg to "$to" --arg vhost "$vhost" --arg flotilla_vhost "$flotilla_vhost" \
    --arg queue "$(name_in "$from")" --arg exchange "$shovel" --arg hosts "$flotilla_amqp" \
    --arg ca "${SHOVEL_CA:-$flotilla_ca}" --argjson arguments "$consumer_arguments" '
    def uri: "\(env.SHOVEL_USER | @uri):\(env.SHOVEL_PASSWORD | @uri)@\(.)/\($flotilla_vhost)"
      | if $ca == "" then "amqp://\(.)" else "amqps://\(.)?verify=verify_peer&cacertfile=\($ca)" end;
    {"RabbitMQ": ["amqp:///\($vhost)"], "Flotilla": ($hosts | split(",") | map(uri))} | {"value": {
      "src-uri": .[$from], "src-queue": $queue, "src-consumer-args": $arguments, "src-prefetch-count": 200,
      "dest-uri": .[$to], "dest-exchange": $exchange, "ack-mode": "on-confirm", "reconnect-delay": 5}}')
  api RabbitMQ PUT "parameters/shovel/$vhost/$shovel_path" "$definition"
}

await() {
  local deadline=$((SECONDS + 60))
  until [ "$(state)" = running ]; do
    ((SECONDS < deadline)) || fail "the shovel of $queue does not run: RabbitMQ's log has the reason"
    sleep 1
  done
  echo "$queue: moving to $to"
}

move() {
  from=$1 to=$2 streams=0
  user=$(api Flotilla GET whoami)
  [ "$to" = RabbitMQ ] || [ -n "${NO_USER_IDS:-}" ] || holds "$user" '.tags | index("impersonator")' ||
    fail "$SHOVEL_USER needs the tag impersonator. If no message has the property user_id, set NO_USER_IDS=1"
  each_queue check
  each_queue start
  each_queue await
}

count() { describe "$1" | jq -er '.messages // "?"' || echo '?'; }

status() { echo "$queue: $(count RabbitMQ) in RabbitMQ, $(count Flotilla) in Flotilla, $(state), to $(destination)"; }

stop_in_rabbitmq() {
  for kind in parameters/shovel operator-policies exchanges; do
    api RabbitMQ DELETE "$kind/$vhost/$shovel_path" > /dev/null
  done
  echo "$queue: the shovel is removed"
}

stop_in_flotilla() { api Flotilla DELETE "exchanges/$flotilla_vhost/$shovel_path" > /dev/null; }

[[ $* =~ ^(cutover|rollback|status|stop)$ ]] || fail "usage: bash $0 cutover|rollback|status|stop"
[[ ${STREAM_OFFSET:-0} =~ ^[0-9]+$ ]] || fail "STREAM_OFFSET must be a number"
hash curl jq
if [ -n "${FLOTILLA_SOURCE_PASSWORD_FILE:-}" ]; then
  FLOTILLA_SOURCE_PASSWORD=$(head -n 1 "$FLOTILLA_SOURCE_PASSWORD_FILE" | tr -d '\r')
fi
: "${FLOTILLA_SOURCE_PASSWORD:?}" "${SHOVEL_USER:?}" "${SHOVEL_PASSWORD:?}"
rabbitmq_login=${FLOTILLA_SOURCE_USER:-$rabbitmq_user}:$FLOTILLA_SOURCE_PASSWORD
for flotilla_url in "${flotilla_urls[@]}"; do
  if curl -gfs --max-time 5 ${flotilla_ca:+--cacert "$flotilla_ca"} "$flotilla_url/readyz" > /dev/null; then break; fi
done
extensions=$(api RabbitMQ GET extensions)
[[ $extensions = *shovel* ]] || fail "run rabbitmq-plugins enable rabbitmq_shovel rabbitmq_shovel_management"

case $1 in
  cutover)
    missed=$(new_queues)
    [ -z "$missed" ] || fail "$missed"
    move RabbitMQ Flotilla
    [ -z "$skipped" ] || fail "$skipped"
    ;;
  rollback) move Flotilla RabbitMQ ;;
  status)
    each_queue status
    [ -z "$skipped" ] || echo "$skipped"
    new_queues
    ;;
  stop)
    # RabbitMQ comes first, so that its clients can return while Flotilla is down.
    each_queue stop_in_rabbitmq
    new_queues
    each_queue stop_in_flotilla
    ;;
esac
