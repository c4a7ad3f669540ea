#!/bin/sh
# install.sh BASE-URL [ARGUMENT...]: downloads Pontoon for this host from a release's files, verifies it, and runs it.
#
# The arguments default to "install". To make a swarm from a laptop: install.sh BASE-URL node add --init admin@h1
set -eu
fail() { echo "$1" >&2; exit 1; }

# In a function, so that a script that has arrived in part does nothing.
main() {
	[ $# -gt 0 ] || fail "usage: install.sh BASE-URL [ARGUMENT...], where BASE-URL/SHA256SUMS lists a release's files"
	base=${1%/}
	shift
	[ $# -gt 0 ] || set -- install
	case $(uname -sm) in
	"Linux x86_64") architecture=amd64 ;;
	"Linux aarch64") architecture=arm64 ;;
	*) fail "Pontoon needs Linux on x86_64 or aarch64" ;;
	esac
	# Programs in /tmp may not be allowed to run.
	dir=$(mktemp -d "${HOME:-.}/.pontoon.XXXXXX")
	trap 'rm -rf "$dir"' EXIT
	trap 'exit 1' HUP INT TERM
	get() { curl -fL --progress-bar --proto-redir =https -o "$dir/$1" "$base/$1" || fail "cannot download $base/$1"; }

	get SHA256SUMS
	line=$(grep -m 1 -Ex "[0-9a-f]{64}  pontoon-[0-9a-z.-]+-linux-$architecture\.tar\.gz" "$dir/SHA256SUMS") ||
		fail "$base/SHA256SUMS lists no archive for $architecture"
	archive=${line##* }
	get "$archive"
	(cd "$dir" && echo "$line" | sha256sum -c >/dev/null) || fail "$archive has a wrong checksum: nothing was installed"
	# All of it, because only some archives have pontoon-runc.
	tar -xzf "$dir/$archive" -C "$dir" --strip-components 1
	"$dir/pontoon" "$@"
}
main "$@"
