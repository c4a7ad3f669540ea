# shellcheck shell=sh
# The names that `pontoon migrate` gave our units would hide Docker's.
for kind in service socket; do
	case $(readlink /etc/systemd/system/docker.$kind) in
	*/pontoon.$kind) rm /etc/systemd/system/docker.$kind ;;
	esac
done
