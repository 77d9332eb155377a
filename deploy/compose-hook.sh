#!/bin/sh
# Injects or undoes one fault in a container of compose.yaml. compose.hooks calls it with the action, and
# chorale-chaos sets the variables: see "chorale-chaos help attach".
set -eu

# container SERVICE PORT prints the ID of the service's container that publishes the port. So the name of the project
# doesn't matter, and another copy of the cluster isn't hit. If stopped copies have the same port, the latest start wins.
container() {
  format='{{.State.StartedAt}} {{range .HostConfig.PortBindings}}{{range .}}:{{.HostPort}}:{{end}}{{end}} {{.Id}}'
  for id in $(docker ps --all --quiet --filter "label=com.docker.compose.service=$1"); do
    docker inspect --format "$format" "$id"
  done | grep ":$2:" | sort | tail -n 1 | grep -o '[^ ]*$' || {
    echo "found no container of the service $1 that publishes the port $2" >&2
    exit 1
  }
}

# ip_in CONTAINER ARGUMENT... runs the host's program ip in the network of a container. The image has no such program,
# so it is mounted with its libraries. That needs neither root nor another image.
ip_in() {
  program=$(PATH=$PATH:/usr/sbin:/sbin command -v ip) || {
    echo 'partitions need the program ip: install the package iproute2, or leave them out with --faults' >&2
    exit 1
  }
  mounts=
  for file in "$program" $(ldd "$program" | grep -o '/[^ ]*'); do
    mounts="$mounts --volume $file:$file:ro"
  done

  target=$1
  shift
  docker run --rm --network "container:$target" --user 0 --cap-drop ALL --cap-add NET_ADMIN --no-healthcheck \
    $mounts --entrypoint "$program" "$(docker inspect --format '{{.Image}}' "$target")" "$@"
}

node=$(container "$NODE" "$PORT")
case $1 in
  cut | mend)
    sender=$(container "$FROM_NODE" "$FROM_PORT")
    address=$(docker inspect --format '{{range .NetworkSettings.Networks}}{{.IPAddress}}{{end}}' "$node")
    if [ "$1" = cut ]; then
      # No device has this hardware address, so the sender's packets to the node are lost silently.
      ip_in "$sender" neighbour replace "$address" dev eth0 lladdr 02:00:00:00:00:00 nud permanent
    else
      ip_in "$sender" neighbour flush to "$address" dev eth0 nud permanent
    fi ;;
  *)
    docker "$1" "$node" ;;
esac
