# Write the config files, with the ports of this run.
set -e

addresses() {
  cat <<EOF
api-addr = 127.0.0.1:$1
http-addr = 127.0.0.1:$2
raft-addr = 127.0.0.1:$3
gossip-addr = 127.0.0.1:$4
EOF
}

secured() {
  cat <<EOF
tls-ca = certs/ca.crt
tls-client-ca = certs/client-ca.crt
gossip-key-file = certs/gossip.key
object-store = file://$WORK/bucket
EOF
}

{
  addresses "$PORT" "$PORT_HTTP" "$PORT_RAFT" "$PORT_GOSSIP"
  secured
  echo "tls-cert = certs/n1.crt"
  echo "tls-key = certs/n1.key"
  echo "local-history = 40KiB"
} >n1.conf
addresses "$PORT2" "$PORT2_HTTP" "$PORT2_RAFT" "$PORT2_GOSSIP" >src.conf
{
  addresses "$PORT3" "$PORT3_HTTP" "$PORT3_RAFT" "$PORT3_GOSSIP"
  secured
} >guest.conf

cat >curl.conf <<EOF
silent
show-error
fail-with-body
noproxy = "*"
cacert = certs/ca.crt
cert = certs/n1.crt
key = certs/n1.key
EOF
