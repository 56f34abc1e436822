#!/usr/bin/env bash
# Types commands into redis-cli at FLOTILLA_REDIS (host:port,...), by RESP2 and RESP3. Also passes against Valkey.
# Prints a line a protocol; exit code 1 if a response was not the expected one.
set -uo pipefail

version=$(redis-cli --version | cut -d ' ' -f 2)
failed=0

# prints PATTERN ARGUMENT...: the words of the output must fit the pattern.
prints() {
  local got
  got=$(timeout 60 redis-cli -u "redis://${FLOTILLA_REDIS%%,*}" "-$protocol" "${@:2}" 2>&1 | tr -s '\r\n' ' ')
  count=$((count + 1))
  # shellcheck disable=SC2053
  [[ ${got% } == $1 ]] && return
  echo "FAIL redis-cli $version resp$protocol: ${*:2}: got $got, want $1"
  failed=1
}

for protocol in 2 3; do
  key="redis-cli-$(od -An -N4 -tx4 /dev/urandom | tr -d ' ')" count=0 start=$SECONDS
  prints PONG PING
  prints '*redis_version:*' INFO server
  prints 5-1 XADD "$key" 5-1 item book
  prints 5-2 XADD "$key" '5-*' item lamp
  prints 9-0 XADD "$key" 9 item desk
  prints '5-2 item lamp 9-0 item desk' XRANGE "$key" '(5-1' +
  prints "$key" --scan --pattern "$key*"
  prints stream TYPE "$key"

  prints OK XGROUP CREATE "$key" workers 0
  prints "$key 5-1 item book" XREADGROUP GROUP workers ann COUNT 1 STREAMS "$key" '>'
  prints "$key 5-2 item lamp" XREADGROUP GROUP workers bob COUNT 1 STREAMS "$key" '>'
  prints "$key 9-0 item desk" XREADGROUP GROUP workers eve BLOCK 0 STREAMS "$key" '>'
  prints '' XREADGROUP GROUP workers eve BLOCK 10 STREAMS "$key" '>'
  prints 2 XACK "$key" workers 5-1 5-2
  prints '9-0 item desk' XCLAIM "$key" workers ann 0 9-0
  prints '1 9-0 9-0 ann 1' XPENDING "$key" workers
  prints 'length 3 * entries 5-1 item book * name workers * pending 9-0 ann * 2 consumers name ann *' XINFO STREAM "$key" FULL

  prints 'BUSYGROUP *' XGROUP CREATE "$key" workers 0
  prints 'NOGROUP *' XPENDING "$key" absent
  prints "ERR unknown command 'XFLY', with args beginning with: 'away'" XFLY away
  prints 1 DEL "$key"
  [ "$failed" -eq 1 ] || echo "ok redis-cli $version resp$protocol $count $((SECONDS - start))"
done
exit $failed
