#!/bin/sh
# Injects or undoes one fault in a container of compose.yaml. compose.hooks calls it with the action, and
# chorale-chaos sets the variables: see "chorale-chaos help attach".
set -eu

# find_container SERVICE PORT sets id, pid, image and ip for the service's container that publishes the port. So the
# name of the project doesn't matter, and another copy of the cluster isn't hit. If stopped copies have the same port,
# the one that was started last wins.
find_container() {
  format='{{.State.StartedAt}} {{range .HostConfig.PortBindings}}{{range .}}={{.HostPort}}={{end}}{{end}}'
  format="$format|{{.Id}} {{.State.Pid}} {{.Image}} {{range .NetworkSettings.Networks}}{{.IPAddress}}{{end}}"
  all=$(docker ps --all --quiet --filter "label=com.docker.compose.service=$1")
  found=$([ -z "$all" ] || docker inspect --format "$format" $all | grep "=$2=" | sort | tail -n 1)
  if [ -z "$found" ]; then
    echo "found no container of the service $1 that publishes the port $2" >&2
    exit 1
  fi

  set -- ${found#*|}
  id=$1 pid=$2 image=$3 ip=${4-}
}

# run_ip ARGUMENT... runs the host's program ip in the network of the container that was found last.
run_ip() {
  program=$(PATH=$PATH:/usr/sbin:/sbin command -v ip) || {
    echo 'partitions need the program ip: install the package iproute2, or leave them out with --faults' >&2
    exit 1
  }

  # Root can enter that network directly, which is much faster. The cgroup proves that the process is the container's.
  if [ "$(id -u)" = 0 ] && grep -qs "$id" "/proc/$pid/cgroup"; then
    nsenter --target "$pid" --net "$program" "$@"
    return
  fi

  # Other users need a container for that. The image has no program ip, so it is mounted with its libraries.
  mounts=
  for file in "$program" $(ldd "$program" | grep -o '/[^ ]*'); do
    mounts="$mounts --volume $file:$file:ro"
  done
  docker run --rm --network "container:$id" --user 0 --cap-drop ALL --cap-add NET_ADMIN --no-healthcheck \
    $mounts --entrypoint "$program" "$image" "$@"
}

find_container "$NODE" "$PORT"
case $1 in
  cut | mend)
    receiver=$ip
    find_container "$FROM_NODE" "$FROM_PORT"
    if [ "$1" = cut ]; then
      # No device has this hardware address, so the sender's packets to the receiver are lost silently.
      run_ip neighbour replace "$receiver" dev eth0 lladdr 02:00:00:00:00:00 nud permanent
    else
      run_ip neighbour flush to "$receiver" dev eth0 nud permanent
    fi ;;
  *)
    docker "$1" "$id" ;;
esac
