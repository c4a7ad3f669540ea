# shellcheck shell=sh
# What it means that Pontoon is in Docker's place, for pontoon install, pontoon migrate and the package pontoon-docker alike:
#
#   1. It listens on /run/docker.sock.
#   2. Its units have the names docker.service and docker.socket, which hide those of Docker's packages.
#   3. The scripts of Docker's .deb packages neither start nor stop these units, and apt keeps the programs that Pontoon runs.
#      Those of its .rpm packages cannot be kept from disabling the units, so dnf refuses to remove these packages.
#   4. docker -H ssh:// finds a docker command.
units=/etc/systemd/system
# systemctl disable removes the names in /etc. Those here stay, so that the running units keep them.
lasting=/usr/local/lib/systemd/system
aside=.before-pontoon
mark="# Written by Pontoon, which is in Docker's place."

property() { systemctl show --value --property "$2" "$1" 2>/dev/null || true; }
is_alias() { case $(readlink "$1") in *pontoon.s*) ;; *) false ;; esac; }
has_dockers_name() { is_alias $units/docker.service || is_alias $lasting/docker.service; }
has_dockers_unit() { property docker.service ExecStart | grep -q dockerd; }

# put MODE FILE: replaces the file by standard input, also across a power cut.
put() (
	umask 022
	mkdir -p "${2%/*}"
	cat >"$2.new"
	chmod "$1" "$2.new"
	sync "$2.new"
	mv "$2.new" "$2"
)

# note_running UNIT: adds the unit and those that stop with it to $stopped, if they run.
note_running() {
	case $(property "$1" ActiveState) in active | activating | reloading) ;; *) return 0 ;; esac
	case " $stopped " in *" $1 "*) return 0 ;; esac
	stopped="$stopped $1"
	for unit in $(property "$1" RequiredBy,BoundBy,ConsistsOf); do note_running "$unit"; done
}

# systemd may lose sight of a running service that gets or loses a name. Containers keep running meanwhile.
stop_units() {
	stopped=
	note_running pontoon.socket
	[ -z "$stopped" ] || systemctl stop pontoon.socket pontoon.service
}

start_units() {
	[ ! -d /run/systemd/system ] || systemctl daemon-reload
	# Earlier starts must not count against the units' limits.
	[ -z "$stopped" ] || systemctl reset-failed pontoon.socket pontoon.service 2>/dev/null || true
	for unit in $stopped; do
		if [ "${unit%.*}" = pontoon ]; then
			systemctl start "$unit"
		elif property "$unit" Requires,BindsTo,Wants | grep -qE '(^| )docker\.s'; then
			echo "$unit is not started, because it needs Docker." >&2
		else
			systemctl start --no-block "$unit" || true
		fi
	done
}

# Lists the administrator's files that start dockerd.
overrides() {
	for file in $(grep -ls '^ *ExecStart=' $units/docker.service.d/*.conf || true) $units/docker.service $units/docker.socket; do
		if [ -f "$file" ] && [ ! -L "$file" ]; then echo "$file"; fi
	done
}

# Those of a Docker that is gone would bring the next one up in Pontoon's place.
set_overrides_aside() {
	for file in $(overrides); do
		echo "$file is left from Docker, and is renamed to $file$aside." >&2
		mv "$file" "$file$aside"
	done
	[ ! -d /run/systemd/system ] || systemctl daemon-reload
}

# Prints why the units cannot get Docker's names.
obstacle() {
	for file in $(overrides); do echo "$file would start dockerd under it"; done
	if [ -e $units/pontoon.socket.d/docker.conf ] && [ "$(property docker.service Id)" != pontoon.service ] &&
		grep -qsE ' /(docker|pontoon)\.sock ' /proc/[0-9]*/mountinfo; then
		echo "a container would lose the socket that it has mounted: stop it, and run pontoon install"
	fi
}

take_dockers_names() {
	for kind in socket service; do
		fragment=$(property pontoon.$kind FragmentPath)
		for dir in $units $lasting; do
			(umask 022 && mkdir -p "$dir")
			ln -sfn "${fragment:-/lib/systemd/system/pontoon.$kind}" "$dir/docker.$kind"
		done
		# systemctl enable brings the name in /etc back, where a package's script would otherwise mask it.
		printf '[Install]\nAlias=docker.%s\n' $kind | put 644 $units/pontoon.$kind.d/docker-name.conf
	done
}

tell_apt() {
	if [ ! -e /usr/sbin/policy-rc.d ] || grep -qxF "$mark" /usr/sbin/policy-rc.d; then
		put 755 /usr/sbin/policy-rc.d <<-END
			#!/bin/sh
			$mark
			[ "\$1" != --quiet ] || shift
			case \$1 in docker | docker.service | docker.socket) [ ! -L $lasting/docker.service ] || exit 101 ;; esac
			# As without this file, a service that is disabled is not started.
			case \$2 in "("*) exit 101 ;; esac
		END
	else
		echo "This host has its own /usr/sbin/policy-rc.d. Unless that denies docker, removing Docker's package stops Pontoon." >&2
	fi
	# They may have come with Docker's package, and would go with it. Pontoon's own package depends on them.
	[ -e /usr/bin/pontoon ] || apt-mark showauto runc crun containerd.io conmon tini | xargs -r apt-mark -qq manual
}

take_dockers_place() {
	stopped=
	command -v dockerd >/dev/null || [ -e /run/docker.pid ] || [ -z "$(overrides)" ] || set_overrides_aside
	obstacle=$(obstacle)
	if [ -n "$obstacle" ]; then
		echo "Pontoon does not take the name docker.service, because $obstacle" >&2
		if has_dockers_unit && command -v dockerd >/dev/null; then return 0; fi
		[ -e $units/pontoon.socket.d/docker.conf ] || stop_units
	elif has_dockers_unit; then
		note_running docker.socket
		[ -z "$stopped" ] || echo "These units are stopped together with Docker:$stopped" >&2
		systemctl disable --quiet --now docker.socket docker.service
		systemctl stop pontoon.socket pontoon.service
		stopped="pontoon.socket pontoon.service"
	elif [ "$(property docker.service Id)" != pontoon.service ]; then
		stop_units
	fi
	printf '[Socket]\nListenStream=/run/docker.sock\n' | put 644 $units/pontoon.socket.d/docker.conf
	[ -n "$obstacle" ] || take_dockers_names
	start_units
	[ ! -d /var/lib/dpkg ] || tell_apt
	[ ! -d /etc/dnf ] || printf '%s\n' "$mark" docker-ce moby-engine | put 644 /etc/dnf/protected.d/pontoon.conf
	if ! command -v docker >/dev/null; then
		put 755 /usr/local/bin/docker <<-END
			#!/bin/sh
			$mark
			[ ! -x /usr/bin/docker ] || exec /usr/bin/docker "\$@"
			line="\$*"
			case \$line in *"system dial-stdio") exec pontoon dial-stdio \${line%system dial-stdio} ;; esac
			echo "This host has no docker command. Use docker -H ssh:// from another one, or install docker-cli or docker.io." >&2
			exit 127
		END
	fi
}

leave_dockers_place() {
	[ -e $units/pontoon.socket.d/docker.conf ] || has_dockers_name || return 0
	stop_units
	for file in /usr/sbin/policy-rc.d /etc/dnf/protected.d/pontoon.conf /usr/local/bin/docker; do
		if grep -qsxF "$mark" $file; then rm $file; fi
	done
	for kind in socket service; do
		for link in $units/docker.$kind $lasting/docker.$kind; do
			if is_alias "$link"; then rm "$link"; fi
		done
		rm -f $units/pontoon.$kind.d/docker-name.conf
	done
	for file in "$units"/docker.s*"$aside" "$units"/docker.service.d/*"$aside"; do
		[ ! -e "$file" ] || mv -n "$file" "${file%"$aside"}"
	done
	rm -f $units/pontoon.socket.d/docker.conf
	rmdir $units/pontoon.socket.d $units/pontoon.service.d 2>/dev/null || true
	[ -z "$stopped" ] || rm -f /run/docker.sock
	start_units
}
