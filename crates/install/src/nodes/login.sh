# shellcheck shell=sh
# Becomes root, receives the program and runs its agent. $1 is the text of this script.
set -eu
# The user's shell may have printed a line without an end.
say() { printf '\n%s\n' "$1"; }
fail() { echo "$1" >&2; exit 1; }

if [ "$(id -u)" != 0 ]; then
  command -v sudo >/dev/null || fail "sudo is missing: log in as root"
  if refusal=$(LC_ALL=C sudo -n sh -c : 2>&1 </dev/null); then
    exec sudo -n sh -c "$1"
  fi
  case $refusal in *"must have a tty"*) fail "sudo wants a terminal: add to sudoers: Defaults:$(id -un) !requiretty" ;; esac
  say '"WantsPassword"'
  IFS= read -r password
  # After a wrong password, the next sudo would wait for another one.
  printf '%s\n' "$password" | sudo -k -S -p '' sh -c :
  say '"WantsPassword"'
  exec sudo -k -S -p '' sh -c "$1"
fi

say "{\"Machine\": \"$(uname -sm)\"}"
# If sudo has not read the password after all, that comes first.
word=
until [ "$word" = pontoon-program ]; do read -r word length digest; done
# Programs in /tmp may not be allowed to run.
dir=$(mktemp -d /usr/local/.pontoon.XXXXXX) || fail "/usr/local has to be writable"
trap 'rm -rf "$dir"' EXIT
trap exit HUP PIPE TERM
cd "$dir"
has_digest() { [ -f "$1" ] && [ "$(sha256sum <"$1")" = "$digest  -" ]; }
program=/usr/local/bin/pontoon
if ! has_digest $program; then
  program=./pontoon
  say '"WantsProgram"'
  head -c "$length" >$program || fail "/usr/local has no space for the binary"
  has_digest $program || fail "the binary has not arrived whole"
  chmod 700 $program
  [ -x $program ] || fail "/usr/local is mounted with noexec"
fi
$program node agent
