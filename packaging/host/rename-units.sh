# shellcheck shell=sh
# systemd may lose sight of a running service that gets or loses a name. Containers keep running meanwhile.
if [ -d /run/systemd/system ]; then
	systemctl stop pontoon.socket pontoon.service
	systemctl daemon-reload
	systemctl start pontoon.socket pontoon.service
fi
