# shellcheck shell=sh
# The daemon is stopped by now. An upgrade leaves its containers running, removal ends them.
roots=$(pontoon install --roots 2>/dev/null) || roots=$(printf '%s\n' /var/lib/pontoon /run/pontoon)
data_root=$(printf '%s\n' "$roots" | sed -n 1p)
exec_root=$(printf '%s\n' "$roots" | sed -n 2p)
for state in "$exec_root"/runtime/*/state.json "$exec_root"/runtime/*/status; do
	[ -e "$state" ] || continue
	if [ "${state##*/}" = status ]; then runtime=crun; else runtime=runc; fi
	# The host may have no other runc than Pontoon's.
	PATH=/usr/local/libexec/pontoon:/usr/libexec/pontoon:$PATH $runtime --root "$exec_root/runtime" delete --force "$(basename "${state%/*}")" || true
done
if [ -d "$exec_root" ]; then
	pontoon network clear --exec-root "$exec_root" || true
	# The processes that serve containers while the daemon is away.
	systemctl kill --signal=KILL pontoon.service 2>/dev/null || true
	# The daemon mounts only at these places, and on the volumes that have options. Other mounts are the administrator's.
	for place in "$data_root"/containers/*/rootfs "$data_root"/containers/*/shm \
		"$exec_root"/mounts/*/* "$exec_root"/swarm/* "$exec_root"/netns/* "$exec_root/netns" "$exec_root/exits"; do
		umount --lazy "$place" 2>/dev/null || true
	done
	# A shared mount of a plugin would take the host's own mounts along.
	findmnt --list --noheadings --output TARGET | grep -F "$(readlink -m "$data_root/plugins")/" | sort | while read -r place; do
		{ mount --make-rprivate "$place" && umount --lazy "$place"; } 2>/dev/null || true
	done
	# The data root that Docker had before a move shows two directories of ours.
	awk '$6 ~ /^ro,nosuid,nodev,noexec/ { print $5 }' /proc/self/mountinfo | grep -E '/(volumes|containers)$' | while read -r view; do
		[ "$(stat -c %d:%i "$view")" = "$(stat -Lc %d:%i "$data_root/${view##*/}")" ] || continue
		umount --lazy "$view" || true
		# A backup of an empty directory would not fail.
		rmdir "$view" "${view%/*}" 2>/dev/null || true
	done
	for options in "$data_root"/volumes/*/options.json; do
		umount --lazy "${options%/*}/_data" 2>/dev/null || true
	done
fi
