# The tour of clients_test.go, with mosquitto_sub and mosquitto_pub.
set -e
set -- -h 127.0.0.1 --cafile "$CA" -V "$([ "$FIVE" ] && echo 5 || echo 311)"
if [ "$TOKEN" ]; then set -- "$@" -u any -P "$TOKEN"; else set -- "$@" --cert "$CERT" --key "$KEY"; fi
format='%t %q %r %p'

mosquitto_sub "$@" -p "$PORT1" -c -i "$NAME" -q 2 -t "$ROOT/#" -E
mosquitto_pub "$@" -p "$PORT2" -q 1 -t "$ROOT/a" -m one
mosquitto_pub "$@" -p "$PORT2" -q 2 -t "$ROOT/a" -m two
mosquitto_pub "$@" -p "$PORT2" -q 1 -t "$ROOT/r" -m kept -r
# mosquitto_sub needs a filter, but these messages come from the session. It prints one with QoS 2 only at its PUBREL.
mosquitto_sub "$@" -p "$PORT3" -c -i "$NAME" -t "$ROOT/none" -F "$format" -C 3 -W 100 | sort
mosquitto_sub "$@" -p "$PORT1" -q 2 -t "$ROOT/#" -F "$format" -C 1 -W 100
mosquitto_sub "$@" -p "$PORT2" -q 1 -t "\$from/first/$ROOT/#" -F "$format" -C 4 -W 100
