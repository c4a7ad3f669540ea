# shellcheck shell=sh
# The daemon is stopped by now. An upgrade leaves its containers running, removal ends them.
for state in /run/pontoon/runtime/*/state.json /run/pontoon/runtime/*/status; do
	[ -e "$state" ] || continue
	if [ "${state##*/}" = status ]; then runtime=crun; else runtime=runc; fi
	$runtime --root /run/pontoon/runtime delete --force "$(basename "${state%/*}")" || true
done
if [ -d /run/pontoon ]; then
	pontoon network clear || true
	# The processes that serve containers while the daemon is away.
	systemctl kill --signal=KILL pontoon.service 2>/dev/null || true
	# What is still mounted would keep the data from being deleted.
	sed -En 's,^[^ ]* (/(var/lib|run)/pontoon/[^ ]*) .*,\1,p' /proc/mounts | sort -r | xargs -r umount -l || true
fi
