# shellcheck shell=sh
# The daemon is stopped by now. An upgrade leaves its containers running, removal ends them.
if [ -d /run/pontoon/runtime ]; then
	for container in $(runc --root /run/pontoon/runtime list -q); do
		runc --root /run/pontoon/runtime delete --force "$container" || true
	done
fi
if [ -d /run/pontoon ]; then
	pontoon network clear || true
	# The processes that serve containers while the daemon is away.
	systemctl kill --signal=KILL pontoon.service 2>/dev/null || true
	# What is still mounted would keep the data from being deleted.
	sed -En 's,^[^ ]* (/(var/lib|run)/pontoon/[^ ]*) .*,\1,p' /proc/mounts | sort -r | xargs -r umount -l || true
fi
