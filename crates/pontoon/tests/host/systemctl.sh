#!/bin/bash
# Stands in for systemctl on the host of server.rs. It knows the units of Docker and Pontoon, and
# succeeds silently for everything else.
: "${SERVER_DIR:?}" "${SERVER_CGROUP:?}"
alias=/etc/systemd/system/docker

echo "systemctl $*" >>"$SERVER_DIR/daemon.log"

# is_running ENGINE: also sets $pid.
is_running() { read -r pid 2>/dev/null <"$SERVER_DIR/$1.pid" && [ "/proc/$pid/ns/net" -ef /proc/self/ns/net ]; }

stop() {
  is_running "$1" || return 0
  kill "$pid"
  local end=$((SECONDS + 90))
  # Files stay locked until the last thread has ended.
  while threads=("/proc/$pid/task/"*) && ((${#threads[@]} > 1)) || is_running "$1"; do
    ((SECONDS < end)) || kill -9 "$pid"
    ((SECONDS < end + 10)) || return 1
    sleep 0.1
  done
  rm "$SERVER_DIR/$1.pid"
}

start() {
  ! is_running "$1" || return 0
  local daemon=(dockerd) socket=/run/docker.sock flags=() end=$((SECONDS + 120))
  if [ "$1" = pontoon ]; then
    socket=/run/pontoon.sock
    daemon=(pontoon daemon -H "unix://$socket")
  elif [ -e /sys/fs/cgroup/cgroup.controllers ]; then
    # With cgroup v2, dockerd would ask systemd for its cgroups.
    daemon+=(--exec-opt native.cgroupdriver=cgroupfs)
  fi
  read -ra flags 2>/dev/null <"$SERVER_DIR/$1.flags"
  setsid "${daemon[@]}" -H unix:///run/docker.sock --cgroup-parent "$SERVER_CGROUP" "${flags[@]}" \
    >>"$SERVER_DIR/daemon.log" 2>&1 </dev/null 9>&- &
  echo $! >"$SERVER_DIR/$1.pid"
  while sleep 0.1 && is_running "$1" && ((SECONDS < end)); do
    [ -S $socket ] && curl -sf -m 30 -o /dev/null --unix-socket $socket http://localhost/_ping && return
  done
  echo "Job for $1.service failed: $(tail -n 1 "$SERVER_DIR/daemon.log")" >&2
  return 1
}

# each ACTION UNIT...: calls ACTION once for each engine that the units belong to.
each() {
  local units=${*:2} engine
  # As with systemd, a job goes on if its caller is killed, and the next job waits for it.
  exec 9>"$SERVER_DIR/systemctl.lock"
  flock 9
  [ ! -L $alias.service ] || units=${units//docker/pontoon}
  for engine in docker pontoon; do
    [[ $units != *$engine* ]] || "$1" $engine || exit 1
  done
}

case "$*" in
  *LoadState*) echo loaded ;;
  *"Id docker.service") if [ -L $alias.service ]; then echo pontoon.service; else echo docker.service; fi ;;
  *FragmentPath*) echo "/lib/systemd/system/${*: -1}" ;;
  "enable --now "* | "start "*) each start "$@" ;;
  "disable --now "* | "stop "*) each stop "$@" ;;&
  "disable "*pontoon*) rm -f $alias.service $alias.socket ;;
esac
