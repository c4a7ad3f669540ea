# shellcheck shell=sh
# What it means that Pontoon is in Docker's place, for pontoon install, pontoon migrate and the package pontoon-docker alike:
#
#   1. It listens on /run/docker.sock.
#   2. Its units have the names docker.service and docker.socket, which hide those of Docker's packages.
#   3. The scripts of Docker's .deb packages neither start nor stop these units, and apt keeps the programs that Pontoon runs.
#      Those of its .rpm packages cannot be kept from disabling the units, so dnf refuses to remove these packages.
#   4. The host has a docker command, and Compose if its package sources have that.
#   5. The daemon shows its volumes and logs in /var/lib/docker, as read-only mounts.
units=/etc/systemd/system
# systemctl disable removes the names in /etc. Those here stay, so that the running units keep them.
lasting=/usr/local/lib/systemd/system
# systemctl enable refuses a name that it finds in /etc. It looks into $early first, so a generator repeats the names there.
early=/run/systemd/generator.early
generator=/usr/local/lib/systemd/system-generators/pontoon-docker-names
# Scripts at these two paths run the programs in $unpacked, unless the host has got its own.
cli=/usr/local/bin/docker
compose=/usr/local/lib/docker/cli-plugins/docker-compose
unpacked=/usr/local/lib/pontoon
aside=.before-pontoon
mark="# Written by Pontoon, which is in Docker's place."

property() { systemctl show --value --property "$2" "$1" 2>/dev/null || true; }
is_alias() { case $(readlink "$1") in *pontoon.s*) ;; *) false ;; esac; }
is_ours() { grep -qsxF "$mark" "$1"; }
is_free() { is_ours "$1" || { [ ! -e "$1" ] && [ ! -L "$1" ]; }; }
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

# is_switched_off UNIT: whether the administrator has disabled or masked a name that Pontoon had. Packages note their own masks.
is_switched_off() {
	is_alias "$lasting/$1" && ! is_alias "$units/$1" && [ ! -e "/var/lib/systemd/deb-systemd-helper-masked/$1" ]
}

take_dockers_names() {
	for kind in socket service; do
		! is_switched_off docker.$kind || continue
		fragment=$(property pontoon.$kind FragmentPath)
		for dir in $units $lasting; do
			(umask 022 && mkdir -p "$dir")
			ln -sfn "${fragment:-/lib/systemd/system/pontoon.$kind}" "$dir/docker.$kind"
		done
		# systemctl enable brings the name in /etc back, where a package's script would otherwise mask it.
		printf '[Install]\nAlias=docker.%s\n' $kind | put 644 $units/pontoon.$kind.d/docker-name.conf
	done
	put 755 $generator <<-END
		#!/bin/sh
		$mark
		for link in $units/docker.socket $units/docker.service; do
		  case \$(readlink \$link) in *pontoon.s*) ln -sf "\$(readlink -f \$link)" "\$2/\${link##*/}" ;; esac
		done
	END
	# While an image is built, no systemd runs the generator.
	[ -d /run/systemd/system ] || { mkdir -p $early && $generator - $early; }
}

tell_apt() {
	if is_free /usr/sbin/policy-rc.d; then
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
	[ -e /usr/bin/pontoon ] || apt-mark showauto runc crun containerd.io tini | xargs -r apt-mark -qq manual
}

# with_deadline COMMAND...: once a package source has not answered in time, none is asked again.
with_deadline() {
	[ ! -e timed-out ] || return 1
	timeout 120 "$@" || { [ $? != 124 ] || : >timed-out; false; }
}

# apt with lists of its own in the current folder, so that it can run while another apt installs Pontoon.
private_apt() {
	# The host's hooks would take these lists for the real ones.
	printf '#clear APT::Update::%s;\n' Pre-Invoke Post-Invoke Post-Invoke-Success >apt.conf
	with_deadline apt-get -qq -c apt.conf -oDir::State::Lists="$PWD/lists" -oDir::Cache="$PWD" -oAcquire::Languages=none \
		-oAcquire::Retries=1 -oAcquire::http::Timeout=10 "$@"
}

# files_of PACKAGE: downloads the package into the current folder, and prints its files as a tar archive.
files_of() {
	if [ -d /var/lib/dpkg ]; then
		[ -d lists ] || { mkdir -p lists/partial && private_apt update >&2; } || true
		private_apt download "$1" >&2 && dpkg-deb --fsys-tarfile "$1"_*.deb
	else
		# Unlike apt, dnf does not check what it only downloads.
		with_deadline dnf -qy download "$1" >&2 &&
			LC_ALL=C rpmkeys --checksig "$1"-[0-9]*.rpm | grep -q 'signatures OK$' && cat "$1"-[0-9]*.rpm | rpm2archive - | gunzip
	fi
}

# unpack FILE PACKAGE...: copies a program into $unpacked, from the first package whose program runs here.
# Installing the package could bring an engine, or conflict with a package that the user installs later.
unpack() {
	file=$1
	shift
	[ ! -x "$unpacked/${file##*/}" ] || return 0
	for package; do
		# Even for --version, docker 20.10 connects to the socket, which would start the daemon.
		files_of "$package" | tar -x --occurrence ".$file" && [ ! -L ".$file" ] && DOCKER_HOST=unix:///dev/null ".$file" --version &&
			sync ".$file" && mv ".$file" $unpacked && return
	done
	return 1
} </dev/null >/dev/null 2>&1

# wrapper NAME FOLDERS: prints a script that runs the first program of this name in the folders, or else the unpacked one.
# It does not search the PATH, where another wrapper may call this one.
wrapper() {
	cat <<-END
		#!/bin/sh
		$mark
		folders=$2:$unpacked IFS=:
		for folder in \$folders; do
		  [ ! -f "\$folder/$1" ] || [ ! -x "\$folder/$1" ] || [ "\$folder/$1" -ef "\$0" ] || exec "\$folder/$1" "\$@"
		done
		unset IFS
	END
}

add_cli() {
	is_ours $cli || { is_free $cli && ! command -v docker >/dev/null; } || return 0
	[ -x /usr/bin/docker ] || unpack /usr/bin/docker docker-ce-cli docker-cli docker.io ||
		echo "Cannot download a docker command from this host's package sources. Until you install one, $cli is a script that serves only docker -H ssh://, although command -v docker finds it." >&2
	put 755 $cli <<-END
		$(wrapper docker /usr/bin:/usr/sbin:/snap/bin)
		line="\$*"
		case \$line in *"system dial-stdio") exec pontoon dial-stdio \${line%system dial-stdio} ;; esac
		echo "This host has no docker command. Use docker -H ssh:// from another one, or install docker-cli or docker.io." >&2
		exit 127
	END
}

add_compose() {
	for file in /usr/local/lib*/docker/cli-plugins/docker-compose /usr/lib*/docker/cli-plugins/docker-compose; do
		[ ! -e "$file" ] || return 0
	done
	is_free $compose || return 0
	unpack /usr/libexec/docker/cli-plugins/docker-compose docker-compose-plugin docker-compose-v2 docker-compose || return 0
	put 755 $compose <<-END
		$(wrapper docker-compose /usr/local/libexec/docker/cli-plugins:/usr/lib/docker/cli-plugins:/usr/libexec/docker/cli-plugins)
		exit 127
	END
}

add_commands() (
	# apt and rpm leave these folders out.
	PATH=$PATH:/usr/local/sbin:/usr/local/bin:/snap/bin
	# A migration must not wait for downloads while its containers are stopped.
	if command -v dockerd >/dev/null && command -v docker >/dev/null && ! is_ours $cli; then return; fi
	umask 022
	rm -rf $unpacked/download
	mkdir -p $unpacked/download
	trap 'rm -r $unpacked/download' EXIT
	cd $unpacked/download || return
	add_cli
	add_compose
)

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
	add_commands
}

leave_dockers_place() {
	[ -e $units/pontoon.socket.d/docker.conf ] || has_dockers_name || return 0
	stop_units
	for view in /var/lib/docker/volumes /var/lib/docker/containers; do
		if grep -q " $view ro,nosuid,nodev,noexec" /proc/self/mountinfo; then
			umount -l $view || true
			rmdir $view /var/lib/docker 2>/dev/null || true
		fi
	done
	for file in /usr/sbin/policy-rc.d /etc/dnf/protected.d/pontoon.conf $generator $cli $compose; do
		if is_ours "$file"; then rm "$file"; fi
	done
	[ ! -e $unpacked/docker-compose ] || rmdir ${compose%/*} ${compose%/*/*} 2>/dev/null || true
	rm -rf $unpacked/docker $unpacked/docker-compose $unpacked/download
	for kind in socket service; do
		for link in $units/docker.$kind $lasting/docker.$kind $early/docker.$kind; do
			if is_alias "$link"; then rm "$link"; fi
		done
		rm -f $units/pontoon.$kind.d/docker-name.conf
	done
	for file in "$units"/docker.s*"$aside" "$units"/docker.service.d/*"$aside"; do
		[ ! -e "$file" ] || mv -n "$file" "${file%"$aside"}"
	done
	rm -f $units/pontoon.socket.d/docker.conf
	rmdir $units/pontoon.socket.d $units/pontoon.service.d ${generator%/*} $unpacked 2>/dev/null || true
	[ -z "$stopped" ] || rm -f /run/docker.sock
	start_units
}
