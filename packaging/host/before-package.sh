# shellcheck shell=sh
# That unit and its program would hide the package's.
if [ -e /usr/local/lib/systemd/system/pontoon.service ]; then
	echo "Pontoon is installed in /usr/local. Upgrade it with: pontoon install. Or remove it first with: pontoon install --undo" >&2
	exit 1
fi
# The group that may use the API's socket, as Docker's packages create it.
getent group docker >/dev/null || groupadd --system docker
